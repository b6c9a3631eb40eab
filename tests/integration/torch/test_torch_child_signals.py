"""Child processes of every start method outlive a SIGTERM to their process group."""

import signal
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(signal, "sigtimedwait"), reason="macOS lacks it"),
    pytest.mark.parametrize("method", ["forkserver", "spawn", "fork"]),
]

RANK = """
import multiprocessing, os, signal, sys, threading, time
from dsgd_bench.pytorch.job import child_signals

handled = lambda: {signal.SIGTERM}
signal.signal(signal.SIGTERM, lambda *_: None)
child_signals.shield_forked_children(handled)
child_signals.shield_spawned_children(handled)
context = multiprocessing.get_context(sys.argv[1])
own, theirs = context.Pipe()
serve = "import signal\\nwhile True: pipe.recv(); pipe.send(signal.sigpending())"
child = context.Process(target=exec, args=[serve, {"pipe": theirs}], daemon=True)
child.start()
theirs.close()

def has_pending_signals():
    own.send(None)
    return bool(own.recv())
"""

TERMINATION = """
for _ in range(3):  # the first signal may find the child starting
    os.system("kill -TERM 0")
    while has_pending_signals():
        time.sleep(0.01)
assert child.is_alive()
child.terminate()
child.join()
sys.exit(child.exitcode)
"""

EXIT_WITH_A_PENDING_SIGNAL = """
assert not has_pending_signals()
os.kill(child.pid, signal.SIGSTOP)  # as on a busy node, the child takes no signal
os.system("sleep 0.2; kill -TERM 0")
resume = threading.Timer(0.5, os.kill, [child.pid, signal.SIGCONT])
resume.daemon = True
resume.start()
"""

EXIT_WITH_AN_OPEN_POOL = """
pool = context.Pool(2)
assert pool.map(abs, [-1, -2]) == [1, 2]
"""


def run_rank(script, method):
    command = [sys.executable, "-c", RANK + script, method]
    options = {"cwd": ROOT, "start_new_session": True, "timeout": 300}
    return subprocess.run(command, check=False, **options)


def test_a_child_obeys_only_its_rank(method):
    assert run_rank(TERMINATION, method).returncode == 0


def test_a_rank_exits_although_a_pending_signal_hides_its_own(method):
    assert run_rank(EXIT_WITH_A_PENDING_SIGNAL, method).returncode == 0


def test_a_rank_exits_with_an_open_pool(method):
    assert run_rank(EXIT_WITH_AN_OPEN_POOL, method).returncode == 0
