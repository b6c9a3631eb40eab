"""The new processes of an offer's proofs, as forks of one warm process.

As a program, this module is that process: it has imported PyTorch, but run no script.
"""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from types import SimpleNamespace
from unittest import mock

from tests.support.paths import ROOT


@contextmanager
def forked_trials(*, gpus=False):
    """Let the proofs of all offers share one import of PyTorch."""
    emulator = ["-m", "tests.support.emulated_cuda"] if gpus else []
    command = [sys.executable, *emulator, __file__]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, env=environment, cwd=ROOT, **pipes) as server:

        def run(words, *, env, **_):
            print(json.dumps([words[-1].decode(), env]), file=server.stdin, flush=True)
            return SimpleNamespace(returncode=int(server.stdout.readline()))

        replacement = SimpleNamespace(run=run, DEVNULL=None)
        with mock.patch("dsgd_bench.pytorch.offer.trial_step.subprocess", replacement):
            yield


def _serve():
    import msgspec
    import torch._dynamo  # noqa: F401 (every optimizer imports it)

    from dsgd_bench.pytorch.offer import trial_step

    for line in sys.stdin:
        order, environment = json.loads(line)
        if not (child := os.fork()):
            os.dup2(2, 1)
            os.environ.clear()
            os.environ.update(environment)
            trial_step._main(msgspec.json.decode(order, type=trial_step.Order))
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)


if __name__ == "__main__":
    _serve()
