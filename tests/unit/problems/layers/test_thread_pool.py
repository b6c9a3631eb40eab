"""Multithreaded layers compute the same results as single-threaded ones."""

import threading
import tracemalloc
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest
from threadpoolctl import threadpool_info, threadpool_limits

from dsgd_bench.problems.layers import ThreadPool, shared_pool
from dsgd_bench.problems.lenet import LeNet
from dsgd_bench.problems.resnet20 import ResNet20

Threads = Callable[[int], None]


@pytest.fixture
def threads(monkeypatch: pytest.MonkeyPatch) -> Iterator[Threads]:
    """Set the number of threads for problems that are built afterwards."""

    def take(count: int) -> None:
        monkeypatch.setenv("OMP_NUM_THREADS", str(count))
        shared_pool.cache_clear()

    yield take
    shared_pool.cache_clear()


def loss_and_gradient(build: Any, batch: int, dtype: str) -> tuple[float, np.ndarray]:
    problem = build(data="generated", samples=40, dtype=dtype)
    x = problem.initial()
    x += 0.05 * np.random.default_rng(0).standard_normal(x.size).astype(x.dtype)
    g = np.empty_like(x)
    problem.gradient(x, np.arange(batch) + 1, g)  # leftover state must not matter
    return problem.gradient(x, np.arange(batch), g), g


@pytest.mark.parametrize("batch", [1, 2, 7])
@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("build", [LeNet, ResNet20])
@pytest.mark.slow
def test_gradients_match_single_threaded(
    threads: Threads, build: Any, count: int, batch: int
) -> None:
    threads(1)
    loss, g = loss_and_gradient(build, batch, "float64")
    threads(count)
    shared_loss, shared = loss_and_gradient(build, batch, "float64")
    assert shared_loss == pytest.approx(loss, rel=1e-12)
    np.testing.assert_allclose(shared, g, rtol=1e-9, atol=1e-12)


@pytest.mark.parametrize("build", [LeNet, ResNet20])
@pytest.mark.slow
def test_gradients_are_reproducible_bit_for_bit(threads: Threads, build: Any) -> None:
    threads(3)
    loss, g = loss_and_gradient(build, 8, "float32")
    for _ in range(3):
        again_loss, again = loss_and_gradient(build, 8, "float32")
        assert again_loss == loss
        np.testing.assert_array_equal(again, g)


@pytest.mark.parametrize("build", [LeNet, ResNet20])
@pytest.mark.slow
def test_threads_allocate_no_large_arrays(threads: Threads, build: Any) -> None:
    threads(2)
    problem = build(data="generated", samples=40)
    x = problem.initial()
    g = np.zeros_like(x)
    problem.gradient(x, np.arange(32), g)
    tracemalloc.start()
    for _ in range(3):
        problem.gradient(x, np.arange(32), g)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 300_000  # each thread has buffers of its own


@pytest.mark.filterwarnings("error")
def test_divergence_warns_on_no_thread(threads: Threads) -> None:
    threads(2)
    problem = ResNet20(data="generated", samples=40)
    x = np.full_like(problem.initial(), 1e30)
    g = np.empty_like(x)
    with np.errstate(all="ignore"):  # as in a run
        assert not np.isfinite(problem.gradient(x, np.arange(8), g))


def test_split_gives_contiguous_non_empty_chunks() -> None:
    assert ThreadPool(3).split(range(7)) == [range(2), range(2, 4), range(4, 7)]
    assert ThreadPool(3).split(range(2)) == [range(1), range(1, 2)]
    assert ThreadPool(1).split([5, 6]) == [[5, 6]]


def test_parts_run_concurrently() -> None:
    barrier = threading.Barrier(3, timeout=20)

    def meet(_: int, __: int) -> None:
        barrier.wait()

    ThreadPool(3).run_parallel(meet, range(3))
    assert not barrier.broken


@pytest.mark.parametrize("failing", [0, 1])
def test_error_is_raised_after_all_threads_finish(failing: int) -> None:
    done = threading.Event()

    def work(k: int, _: int) -> None:
        if k == failing:
            raise ZeroDivisionError
        done.wait(0.2)
        done.set()

    with pytest.raises(ZeroDivisionError):
        ThreadPool(2).run_parallel(work, range(2))
    assert done.is_set()


def test_limits_blas_to_one_thread() -> None:
    def counts() -> set[int]:
        actual = threadpool_info()
        return {
            single["num_threads"] for single in actual if single["user_api"] == "blas"
        }

    with threadpool_limits(2, "blas"):
        before = counts()
        with ThreadPool(2).single_threaded_blas():
            assert counts() <= {1}
        assert counts() == before
        with ThreadPool(1).single_threaded_blas():
            assert counts() == before
