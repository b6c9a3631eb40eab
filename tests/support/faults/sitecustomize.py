"""Faults in the algorithms of real ranks, as a site's MPI library might cause them.

Python imports this module at start-up if its folder is on PYTHONPATH. DSGD_TEST_FAULTS
has words ``KINDS:HOW:WHEN:RANK``, where KINDS is a regular expression and RANK may be
``all``. WHEN is ``setup``, ``step`` or ``cleanup`` of the generator, ``slowed`` for a
step of a trial with a slowdown, ``confirming`` for the set-up of one with accumulation,
or ``after`` for the end of a finished trial.
A fault first appends its algorithm and word to ``faults-RANK.txt`` in the work folder.
"""

import ctypes
import errno
import importlib.machinery
import os
import re
import resource
import signal
import sys
import time
from contextlib import closing
from pathlib import Path


def raise_error():
    raise OSError("the NIC is on fire")


def raise_errno(number):
    raise OSError(number, os.strerror(number))


FAULTS = {
    "full-disk": lambda: raise_errno(errno.ENOSPC),
    "no-memory": lambda: raise_errno(errno.ENOMEM),
    "raise": raise_error,
    "exit": lambda: sys.exit(0),
    "abort": os.abort,
    "mpi-abort": lambda: sys.modules["mpi4py.MPI"].COMM_WORLD.Abort(7),
    "segfault": lambda: ctypes.string_at(0),
    "kill": lambda: os.kill(os.getpid(), signal.SIGKILL),
    "hang": lambda: time.sleep(3600),
    "hang-in-c": lambda: ctypes.PyDLL(None).sleep(3600),  # it keeps the GIL
}


def patch(rank_process):
    from dsgd_bench.algorithms.base import Algorithm

    run_trial, start, current = rank_process.run_trial, Algorithm.start, {}

    def reach(*moments):
        kind, rank = current["trial"].algorithm.kind, current["rank"]
        for word in os.environ["DSGD_TEST_FAULTS"].split():
            kinds, how, when, ranks = word.split(":")
            if re.fullmatch(kinds, kind) and when in moments and ranks in ("all", rank):
                resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
                with Path(f"faults-{rank}.txt").open("a") as file:
                    file.write(f"{kind}:{word}\n")
                FAULTS[how]()

    def run_faulty_trial(fabric, job, *arguments):
        current.update(trial=job.trial, rank=str(fabric.rank))
        run_trial(fabric, job, *arguments)
        reach("after")

    def start_faulty(*arguments):
        is_slowed = current["trial"].slowdown.kind != "none"
        reach("setup")
        if current["trial"].compute.accumulation > 1:
            reach("confirming")
        with closing(start(*arguments)) as steps:
            for model in steps:
                try:
                    yield model
                except GeneratorExit:
                    reach("cleanup")
                    raise
                reach("step", "slowed" * is_slowed)

    rank_process.run_trial, Algorithm.start = run_faulty_trial, start_faulty


class PatchingFinder:
    """Calls `patch` once the module of a rank's life cycle has been imported."""

    @staticmethod
    def find_spec(name, path, target=None):
        if name != "dsgd_bench.study.ranks.rank_process":
            return None
        spec = importlib.machinery.PathFinder.find_spec(name, path, target)
        execute = spec.loader.exec_module
        spec.loader.exec_module = lambda module: (execute(module), patch(module))
        return spec


if "DSGD_TEST_FAULTS" in os.environ:
    sys.meta_path.insert(0, PatchingFinder)
