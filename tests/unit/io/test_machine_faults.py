"""Recognition of the machine's faults in the messages that really report them."""

import errno
import math
import os
from pathlib import Path

import pytest

from dsgd_bench.host import shared_memory
from dsgd_bench.io import files
from dsgd_bench.io.machine_faults import read_failure
from dsgd_bench.io.trial_folder import UNWRITTEN_REASON, TrialFolder
from dsgd_bench.study.results_folder import unwritable_error
from dsgd_bench.study.standard.failed_forms import find_machine_fault


def error(number):
    return OSError(number, os.strerror(number))


@pytest.mark.parametrize(
    ("reason", "remedy"),
    [
        (files.disk_full_message(error(errno.ENOSPC)), "results folder"),
        (files.disk_full_message(error(errno.EDQUOT)), "results folder"),
        (unwritable_error(Path("results"), error(errno.EROFS)), "results folder"),
        (UNWRITTEN_REASON, "results folder"),
        (shared_memory.shortage_message(2**30, 2**20), "/dev/shm"),
        ("rank 1 was killed by SIGBUS (Bus error)", "/dev/shm"),
        (error(errno.ENOMEM), "more memory"),
        ("Detected 1 oom_kill event", "more memory"),
        (error(errno.EMFILE), "ulimit -n"),
        (error(errno.EFBIG), "ulimit -f"),
        ("Cannot allocate memory : Please set max locked memory", "ulimit -l"),
        ("RuntimeError: can't start new thread", "ulimit -u"),
        ("CUDA error: uncorrectable ECC error encountered", "GPU repaired"),
        (error(errno.EIO), "file system"),
        (error(errno.ESHUTDOWN), "file system"),
        ("UCX ERROR Endpoint timeout", "link"),
        (error(errno.EHOSTUNREACH), "link"),
        ("the device is 'cuda', but CuPy cannot be imported", "GPU software"),
    ],
)
def test_a_fault_of_the_machine_has_its_own_remedy(reason, remedy):
    assert remedy in read_failure(str(reason)).fault.remedy


@pytest.mark.parametrize(
    "reason", ["rank 1 was killed by SIGSEGV", "rank 0 has made no progress for 12 s"]
)
def test_a_crash_or_a_hang_counts_against_the_algorithm(reason):
    assert read_failure(reason).fault is None


@pytest.mark.parametrize(("free", "is_short"), [(2**26, True), (2**30, False)])
def test_a_lasting_lack_of_shared_memory_is_seen_in_advance(
    monkeypatch, tmp_path, free, is_short
):
    monkeypatch.setattr(shared_memory, "free_bytes", lambda: free)
    folder = TrialFolder(tmp_path)
    folder.fail(shared_memory.shortage_message(2**27, 2**26))
    assert (find_machine_fault(folder, math.inf) is None) == is_short


QUOTATIONS = [
    "rank 0 raised net.Problem: {}",
    "a simulated rank raised ValueError: {}",
    "problem net.py fails with RuntimeError: {} at net.py, line 3: fix the plug-in",
    "problem setting workload = net.py fails while building it (OSError: {}): fix it",
]


@pytest.mark.parametrize("quotation", QUOTATIONS)
@pytest.mark.parametrize(
    "text",
    [
        "CuPy cannot be imported",
        "the device is 'cuda', but the mask is on the CPU",
        "the cache is full: free some space",
        "MPI delivered wrong data",
        "we need about 900 MiB of shared memory, but have less",
    ],
)
def test_a_users_exception_is_not_taken_for_a_message_of_ours(quotation, text):
    assert not any(read_failure(quotation.format(text)))


@pytest.mark.parametrize("quotation", QUOTATIONS)
def test_a_librarys_message_counts_inside_a_users_exception(quotation):
    failure = read_failure(quotation.format("CUDA out of memory"))
    assert failure.lacked_memory
    assert failure.fault


def test_an_exception_of_ours_counts_inside_a_plug_in():
    reason = "problem net.py fails with GpuError: CuPy cannot compile or run kernels"
    assert read_failure(reason).cannot_start
