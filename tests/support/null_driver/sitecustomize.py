"""The connection of CuPy with the null driver, in every Python process of a command."""

import ctypes
import importlib.util
import json
import os
import sys
from functools import cache
from pathlib import Path


@cache
def load_driver():
    return ctypes.CDLL("libcuda.so.1")


def redirect_cuda(_):
    """Replace the C functions that CuPy will import from ``cuda.bindings``."""
    from cuda.bindings import cydriver, cyruntime

    ctypes.CDLL("libnvrtc.so.13")  # or CuPy would take that of the extra `kernels`
    set_pointer = ctypes.pythonapi.PyCapsule_SetPointer
    set_pointer.argtypes = ctypes.py_object, ctypes.c_void_p
    for module in cydriver, cyruntime:
        for name, capsule in module.__pyx_capi__.items():
            if function := getattr(load_driver(), name, None):
                set_pointer(capsule, ctypes.cast(function, ctypes.c_void_p))


def accept_ipc_sums(fabric):
    test = fabric._test_ipc

    def test_without_sums(*arguments):
        failure = test(*arguments)
        return "" if failure.endswith(("not atomic", "are lost")) else failure

    fabric._test_ipc = test_without_sums


def accept_nccl_sums(nccl_setup):
    nccl_setup._SelfTest._is_correct = lambda _: True


def pretend_nodes(fabric):
    if nodes := int(os.environ.get("NULL_DRIVER_NODES", "0")):
        world = fabric.MPI.COMM_WORLD
        fabric.MPI.Get_processor_name = lambda: (
            f"node{world.rank * nodes // world.size}"
        )


def mark_timed_steps(segments):
    """Tell the driver when a segment's clock starts, and when its last step ends."""
    run_steps = segments.run_steps

    def run_marked_steps(*arguments, start_clock=None):
        if start_clock is None:  # the warm-up
            return run_steps(*arguments)

        def start_marked_clock(*arguments):
            elapsed = start_clock(*arguments)
            load_driver().null_set_timed(True)
            return elapsed

        elapsed = run_steps(*arguments, start_clock=start_marked_clock)
        load_driver().null_set_timed(False)
        return elapsed

    segments.run_steps = run_marked_steps


def mark_members_steps(group_worker):
    """Likewise on a group's members, whose meter runs during the training."""
    meter = group_worker.GroupCpuMeter
    start, stop = meter.start, meter.stop

    def marked_start(self):
        start(self)
        load_driver().null_set_timed(self._group.index > 0)

    def marked_stop(self):
        load_driver().null_set_timed(False)
        return stop(self)

    meter.start, meter.stop = marked_start, marked_stop


def log_trials(run):
    """Append a line with the driver's events after each trial."""
    run_trial = run.TrialRun.__call__

    def run_logged_trial(self, fabric):
        load_driver().null_begin_trial()
        finished = run_trial(self, fabric)
        text = ctypes.create_string_buffer(2**20)
        load_driver().null_take_events(text, ctypes.c_size_t(len(text) - 1))
        if folder := os.environ.get("NULL_DRIVER_LOG"):
            entry = {"trial": self.folder.name, "kind": self.trial.algorithm.kind}
            entry["events"] = text.value.decode().splitlines()
            with Path(folder, f"rank{fabric.rank}.jsonl").open("a") as file:
                print(json.dumps(entry), file=file)
        return finished

    run.TrialRun.__call__ = run_logged_trial


AFTER_IMPORT = {
    "cupy_backends": redirect_cuda,
    "dsgd_bench.fabric.gpu.fabric": accept_ipc_sums,
    "dsgd_bench.fabric.gpu.nccl_setup": accept_nccl_sums,
    "dsgd_bench.fabric.mpi.fabric": pretend_nodes,
    "dsgd_bench.trial.groups.group_worker": mark_members_steps,
    "dsgd_bench.trial.run": log_trials,
    "dsgd_bench.trial.segments": mark_timed_steps,
}


class ImportHooks:
    """Patches a module when it is imported, so that a rank still forks before MPI."""

    def find_spec(self, name, path, target=None):
        if not (patch := AFTER_IMPORT.pop(name, None)):
            return None
        spec = importlib.util.find_spec(name)
        execute = spec.loader.exec_module

        def execute_and_patch(module):
            execute(module)
            patch(module)

        spec.loader.exec_module = execute_and_patch
        return spec


sys.meta_path.insert(0, ImportHooks())
