"""Faults in the algorithms of real ranks, as a site's MPI library might cause them.

Python imports this module at start-up if its folder is on PYTHONPATH. DSGD_TEST_FAULTS
has words ``KINDS:HOW:WHEN:RANK``, where KINDS is a regular expression and RANK may be
``all``. HOW is a key of `FAULTS`, and WHEN is one of these points:

- ``loaded``: the end of building the problem;
- ``setup``, ``step`` or ``cleanup`` of the generator, or ``step-N`` of the process;
- ``slowed``: a step of a trial with a slowdown;
- ``confirming``: the set-up of a trial with accumulation;
- ``flushed``: a classifier's first gradient after all shards have steps on disk;
- ``after``: the end of a finished trial;
- ``split`` or ``finalize`` of the fabric, before a job's first trial and at its end.

A fault first appends its algorithm and word to ``faults-RANK.txt`` in the work folder.
With DSGD_TEST_ALWAYS_CONFIRM, a busy or slow machine skips no confirming trial.
"""

import ctypes
import errno
import importlib.machinery
import io
import itertools
import math
import os
import re
import resource
import signal
import sys
import time
from contextlib import closing
from pathlib import Path

current = {"kind": ""}
"""The rank of this process, and the trial that it runs."""


def raise_error():
    raise OSError("the NIC is on fire")


def raise_errno(number):
    raise OSError(number, os.strerror(number))


def limit_file_size():
    size = min(shard.stat().st_size for shard in list_shards())
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, size))


def wait_for_test():
    while not Path("continue").exists():
        time.sleep(0.02)


FAULTS = {
    "file-limit": limit_file_size,
    "full-disk": lambda: raise_errno(errno.ENOSPC),
    "no-memory": lambda: raise_errno(errno.ENOMEM),
    "raise": raise_error,
    "exit": lambda: sys.exit(0),
    "abort": os.abort,
    "mpi-abort": lambda: sys.modules["mpi4py.MPI"].COMM_WORLD.Abort(7),
    "segfault": lambda: ctypes.string_at(0),
    "kill": lambda: os.kill(os.getpid(), signal.SIGKILL),
    "suspend": lambda: os.kill(os.getpid(), signal.SIGSTOP),
    "wait": wait_for_test,
    "sleep": lambda: time.sleep(10),
    "hang": lambda: time.sleep(3600),
    "hang-in-c": lambda: ctypes.PyDLL(None).sleep(3600),  # it keeps the GIL
}


def reach(*moments):
    kind, rank = current["kind"], current["rank"]
    for word in os.environ["DSGD_TEST_FAULTS"].split():
        kinds, how, when, ranks = word.split(":")
        if re.fullmatch(kinds, kind) and when in moments and ranks in ("all", rank):
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            with Path(f"faults-{rank}.txt").open("a") as file:
                file.write(f"{kind}:{word}\n")
            FAULTS[how]()


def list_shards():
    return list(current["folder"].glob("rank-*.h5"))


def has_rows(shard):
    """Return whether a shard would contain steps if its rank were killed now.

    The file size is not enough, because a flush extends the file before it writes the
    header.
    """
    import h5py

    try:
        with h5py.File(io.BytesIO(shard.read_bytes())) as copy:
            return bool(copy["rows"][...].any())
    except (OSError, KeyError, RuntimeError, ValueError):  # in the middle of a flush
        return False


def patch_trial(rank_process):
    from dsgd_bench.algorithms.base import Algorithm

    run_trial, start = rank_process.run_trial, Algorithm.start
    step_numbers = itertools.count(1)

    def run_faulty_trial(fabric, job, folder, *arguments):
        current.update(trial=job.trial, rank=str(fabric.rank))
        current.update(kind=job.trial.algorithm.kind, folder=folder.path, flushed=False)
        run_trial(fabric, job, folder, *arguments)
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
                reach("step", f"step-{next(step_numbers)}")
                if is_slowed:
                    reach("slowed")

    rank_process.run_trial, Algorithm.start = run_faulty_trial, start_faulty


def patch_classifier(module):
    """Add a point that the members of a group reach too, unlike the generator's."""
    gradient = module.Classifier.gradient

    def faulty_gradient(*arguments, **options):
        shards = [] if current.get("flushed", True) else list_shards()
        if shards and all(map(has_rows, shards)):
            current["flushed"] = True
            reach("flushed")
        return gradient(*arguments, **options)

    if ":flushed:" in os.environ["DSGD_TEST_FAULTS"]:  # reading the shards takes time
        module.Classifier.gradient = faulty_gradient


def patch_runtime(module):
    build = module.MpiRuntime.__init__

    def build_faulty(*arguments, **options):
        build(*arguments, **options)
        reach("loaded")

    if ":loaded:" in os.environ["DSGD_TEST_FAULTS"]:
        module.MpiRuntime.__init__ = build_faulty


def patch_fabric(module):
    def make_faulty(method):
        def faulty_method(fabric, *arguments, **options):
            current.setdefault("rank", str(fabric.rank))
            reach(method.__name__)
            return method(fabric, *arguments, **options)

        return faulty_method

    module.MpiFabric.split = make_faulty(module.MpiFabric.split)
    module.MpiFabric.finalize = make_faulty(module.MpiFabric.finalize)


def patch_confirmation(module):
    from dsgd_bench.analysis.metrics import disturbance

    if "DSGD_TEST_ALWAYS_CONFIRM" in os.environ:
        module.MAX_OVERRUN = disturbance.MIN_LOST_FRACTION = math.inf


PATCHES = {
    "dsgd_bench.tools.standard.choice.confirmation": patch_confirmation,
    "dsgd_bench.study.ranks.rank_process": patch_trial,
    "dsgd_bench.problems.classifier": patch_classifier,
    "dsgd_bench.trial.runtime": patch_runtime,
    "dsgd_bench.fabric.mpi.fabric": patch_fabric,
}


class PatchingFinder:
    """Applies each of the `PATCHES` once its module has been imported."""

    @staticmethod
    def find_spec(name, path, target=None):
        if name not in PATCHES:
            return None
        spec = importlib.machinery.PathFinder.find_spec(name, path, target)
        execute, patch = spec.loader.exec_module, PATCHES[name]
        spec.loader.exec_module = lambda module: (execute(module), patch(module))
        return spec


if "DSGD_TEST_FAULTS" in os.environ:
    sys.meta_path.insert(0, PatchingFinder)
