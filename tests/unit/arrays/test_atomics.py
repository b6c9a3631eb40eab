"""The C extension's atomic operations on control words."""

import sys
import threading

import numpy as np
import pytest

from dsgd_bench.arrays.compiled import host_kernels, load_error

pytestmark = pytest.mark.skipif(load_error() is not None, reason="no C extension")


def test_compare_and_swap_changes_only_a_matching_word() -> None:
    words = np.array([1, -2, 3], np.int64)
    assert host_kernels.atomic_compare_and_swap(words.data, 1, 0, 7) == -2
    assert words.tolist() == [1, -2, 3]
    assert host_kernels.atomic_compare_and_swap(words.data, 1, -2, -1) == -2
    assert words.tolist() == [1, -1, 3]


def test_add_and_read_use_all_64_bits() -> None:
    words = np.array([0, 2**63 - 1], np.int64)
    assert host_kernels.atomic_add(words.data, 1, 5 - (2**63 - 1)) == 2**63 - 1
    assert host_kernels.atomic_read(words.data, 1) == 5


def test_fetch_copies_consecutive_words() -> None:
    out = np.zeros(2, np.int64)
    host_kernels.atomic_fetch(np.arange(4, dtype=np.int64).data, 2, out)
    assert out.tolist() == [2, 3]


@pytest.mark.parametrize("index", [-1, 2, 2**62])
def test_index_out_of_range_is_rejected(index: int) -> None:
    words = np.zeros(2, np.int64).data
    with pytest.raises(IndexError):
        host_kernels.atomic_add(words, index, 1)
    with pytest.raises(IndexError):
        host_kernels.atomic_fetch(words, index, np.zeros(1, np.int64))


def test_fetch_past_the_end_is_rejected() -> None:
    with pytest.raises(IndexError):
        host_kernels.atomic_fetch(np.zeros(2, np.int64).data, 1, np.zeros(2, np.int64))


@pytest.mark.parametrize(
    "words",
    [np.zeros(2), np.zeros(2, np.int32), np.zeros(17, np.uint8)[1:].view(np.int64)],
    ids=["float64", "int32", "unaligned"],
)
def test_words_must_be_aligned_int64(words: np.ndarray) -> None:
    with pytest.raises(TypeError, match="aligned int64"):
        host_kernels.atomic_read(words.data, 0)


@pytest.mark.parametrize("nanoseconds", [0, 1_000])
def test_await_reports_whether_the_minimum_is_reached(nanoseconds: int) -> None:
    words = np.array([0, 5], np.int64).data
    assert host_kernels.atomic_await(words, 1, 5, nanoseconds)
    assert not host_kernels.atomic_await(words, 1, 6, nanoseconds)


needs_futexes = pytest.mark.skipif(sys.platform != "linux", reason="no futexes")


@needs_futexes
def test_sleep_reports_whether_the_minimum_is_reached() -> None:
    words = np.array([0, 5], np.int64).data
    assert host_kernels.atomic_sleep(words, 1, 5, 1_000) is True
    assert host_kernels.atomic_sleep(words, 1, 6, 1_000) is False


@needs_futexes
def test_wake_ends_a_sleep() -> None:
    words, hour = np.zeros(2, np.int64).data, 3600 * 10**9
    sleeper = threading.Thread(
        target=host_kernels.atomic_sleep, args=(words, 1, 1, hour), daemon=True
    )
    sleeper.start()
    sleeper.join(0.05)  # time to fall asleep; the test also passes without it
    host_kernels.atomic_add(words, 1, 1)
    host_kernels.atomic_wake(words, 1)
    sleeper.join(60)
    assert not sleeper.is_alive()
