"""Moniqua on AD-PSGD: modulo quantization suffices for models that are close."""

from functools import partial
from random import Random
from typing import Any

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.pairwise.quantized_replicas import (
    QuantizedReplicas,
    RemainderType,
)
from dsgd_bench.exchanges.pairwise.replicas import Replicas
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import SlowdownSpec
from dsgd_bench.testing.harness import RankRecord, initial_model, run_rank
from tests.support.worlds import Ranks

for_each_word = pytest.mark.parametrize("word", ["int16", "int8"])


UNEVEN = SlowdownSpec("heavy-tailed", factor=2.0, alpha=1.5)
"""Uneven gradient times, so that the order of exchanges ignores their duration."""


def run(size: int, kind: str, **settings: Any) -> list[RankRecord]:
    """Run the algorithm from different initial models."""

    def work(fabric: Fabric) -> RankRecord:
        start = initial_model(fabric.rank)
        times: dict[str, Any] = {"compute": 1.0, "slowdown": UNEVEN}
        return run_rank(fabric, kind, steps=9, start=start, settings=settings, **times)

    return World(size).run(work)


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_full_width_words_match_adpsgd(size: int) -> None:
    actual = run(size, "adpsgd-quantized", word="whole", theta=16.0)
    for one, other in zip(actual, run(size, "adpsgd"), strict=True):
        # the quantization step is 2^-59
        np.testing.assert_allclose(one.models, other.models, rtol=0, atol=1e-14)


@for_each_word
def test_traffic_is_one_word_per_element(word: str) -> None:
    for one, other in zip(
        run(3, "adpsgd-quantized", word=word, theta=4.0), run(3, "adpsgd"), strict=True
    ):
        assert (
            one.bytes_submitted * 8 == other.bytes_submitted * np.dtype(word).itemsize
        )


def average_two_models(
    word: Any, apart: float, far: float, times: int = 1
) -> tuple[Array, float]:
    """Average two models; return them and the quantization step.

    The models differ by up to `apart` and are offset from zero by `far`. The two ranks
    take turns initiating the averaging; theta is 1.
    """
    steps = np.linspace(-apart, apart, 1001)

    def work(fabric: Fabric) -> Array:
        x = far + steps * fabric.rank
        with QuantizedReplicas(
            fabric, x, lambda x, g: None, word=word, theta=1.0
        ) as both:
            for turn in range(times):
                if turn % 2 == fabric.rank:
                    both.average_with(1 - fabric.rank)
                fabric.barrier()
            seen = np.empty_like(x)
            both.read(seen)
        np.testing.assert_array_equal(seen, x)
        return x

    bits = 64 if word == "whole" else 8 * np.dtype(word).itemsize
    return np.array(World(2).run(work)), 2.0 / 2**bits


@pytest.mark.parametrize("word", ["whole", "int16", "int8"])
@pytest.mark.parametrize("far", [0.0, -1000.3])
def test_averaged_models_agree_within_one_quantization_step(
    word: str, far: float
) -> None:
    models, step = average_two_models(word, 0.99, far)
    mean = far + np.linspace(-0.99, 0.99, 1001) / 2
    # each model is rounded by up to half a step, and their difference is halved
    assert np.abs(models - mean).max() <= 1.01 * step + 1e-12
    np.testing.assert_allclose(models.mean(axis=0), mean, rtol=0, atol=1e-12)


@for_each_word
def test_models_farther_apart_than_theta_diverge(word: str) -> None:
    models, _ = average_two_models(word, 1.5, 0.0)
    assert np.abs(models[0] - models[1]).max() > 1.9
    # the mean is still conserved
    mean = np.linspace(-1.5, 1.5, 1001) / 2
    np.testing.assert_allclose(models.mean(axis=0), mean, rtol=0, atol=1e-12)


@for_each_word
def test_remote_changes_are_applied_once(word: str) -> None:
    models, step = average_two_models(word, 0.9, 0.0, times=6)
    assert np.abs(models[0] - models[1]).max() <= 2 * step
    mean = np.linspace(-0.9, 0.9, 1001) / 2
    np.testing.assert_allclose(models.mean(axis=0), mean, rtol=0, atol=1e-12)


def average_with_idle_rank(
    world: Ranks, kind: Any, steps: int = 12
) -> tuple[Array, float]:
    """In each step, average with an idle rank's model and then move by 0.5.

    Returns the models and the bytes sent per step.
    """

    def work(fabric: Fabric) -> tuple[Array, float]:
        x, read = np.zeros(5), np.empty(5)
        with kind(fabric, x, lambda x, g: np.add(x, g, out=x)) as replicas:
            for _ in range(0 if fabric.rank else steps):
                replicas.average_and_apply(1, np.full(5, 0.5), read)
            sent = fabric.ledger.traffic.bytes_out / steps
        return x, sent

    (first, sent), (second, _) = world.together(2, work)
    return np.array([first, second]), sent


@for_each_word
def test_pending_changes_do_not_overflow_while_owner_computes(
    world: Ranks, word: RemainderType
) -> None:
    """The model moves by 3 theta, but a residue only encodes +-theta."""
    models, sent = average_with_idle_rank(
        world, partial(QuantizedReplicas, word=word, theta=1.0)
    )
    expected, whole = average_with_idle_rank(world, Replicas)
    np.testing.assert_allclose(models, expected, rtol=0, atol=2.0**-6)
    np.testing.assert_allclose(models.sum(axis=0), 6.0, rtol=0, atol=1e-12)
    low, high = ALGORITHMS["adpsgd-quantized"].models(
        ALGORITHMS["adpsgd-quantized"].setup({"word": word}, 2)
    )
    assert low * whole < sent <= high * whole


@for_each_word
@pytest.mark.parametrize("theta", [0.5, 1.0])
@pytest.mark.slow
def test_reaches_consensus_with_50x_straggler(
    word: RemainderType, theta: float
) -> None:
    """All models start at 0, and the optimum is several theta away."""
    optimum, lr = np.linspace(1.0, 3.0, 5), 0.05

    def work(fabric: Fabric) -> tuple[Array, Array]:
        x, read, moved = np.zeros(5), np.zeros(5), np.zeros(5)
        random, slow = Random(fabric.rank), 1 if fabric.rank else 50
        with QuantizedReplicas(
            fabric,
            x,
            lambda x, g: np.subtract(x, lr * g, out=x),
            word=word,
            theta=theta,
        ) as replicas:
            for _ in range(400 // slow):
                g = read - optimum
                fabric.pause(0.01 * slow)
                neighbor = (fabric.rank + random.randrange(1, 4)) % 4
                replicas.average_and_apply(neighbor, g, read)
                moved -= lr * g
        return x, moved

    models, moved = map(np.array, zip(*World(4).run(work), strict=True))
    np.testing.assert_allclose(models.sum(axis=0), moved.sum(axis=0), atol=1e-12)
    assert np.abs(models - optimum).max() < 0.1
