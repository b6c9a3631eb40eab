"""Child processes of every start method outlive a SIGTERM to their process group."""

import signal
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

PROGRAM = """
import multiprocessing, os, signal, sys
from dsgd_bench.pytorch.job import child_signals

handled = lambda: {signal.SIGTERM}
signal.signal(signal.SIGTERM, lambda *_: None)
child_signals.shield_forked_children(handled)
child_signals.shield_spawned_children(handled)
context = multiprocessing.get_context(sys.argv[1])
own, theirs = context.Pipe()
echo = "while True: pipe.send(pipe.recv())"
child = context.Process(target=exec, args=[echo, {"pipe": theirs}], daemon=True)
child.start()
theirs.close()
for number in range(3):  # the first signal may find the child starting
    os.system("kill -TERM 0")
    own.send(number)
    assert own.recv() == number
child.terminate()
child.join()
sys.exit(child.exitcode)
"""


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(signal, "sigtimedwait"), reason="macOS lacks it")
@pytest.mark.parametrize("method", ["forkserver", "spawn", "fork"])
@pytest.mark.ci
def test_a_child_obeys_only_its_rank(method):
    command = [sys.executable, "-c", PROGRAM, method]
    subprocess.run(command, cwd=ROOT, start_new_session=True, timeout=300, check=True)
