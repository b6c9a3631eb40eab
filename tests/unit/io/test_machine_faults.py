"""Recognition of the machine's faults in the messages that really report them."""

import errno
import os
from pathlib import Path

import pytest

from dsgd_bench.host import shared_memory
from dsgd_bench.io import files
from dsgd_bench.io.machine_faults import find_fault
from dsgd_bench.io.trial_folder import UNWRITTEN_REASON
from dsgd_bench.study.results_folder import unwritable_error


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
    assert remedy in find_fault(str(reason)).remedy


@pytest.mark.parametrize(
    "reason", ["rank 1 was killed by SIGSEGV", "rank 0 has made no progress for 12 s"]
)
def test_a_crash_or_a_hang_counts_against_the_algorithm(reason):
    assert find_fault(reason) is None


@pytest.mark.parametrize(("free", "is_short"), [(2**26, True), (2**30, False)])
def test_a_lasting_lack_of_shared_memory_is_seen_in_advance(
    monkeypatch, free, is_short
):
    monkeypatch.setattr(shared_memory, "free_bytes", lambda: free)
    message = shared_memory.shortage_message(2**27, 2**26)
    assert shared_memory.is_still_short(message) == is_short
