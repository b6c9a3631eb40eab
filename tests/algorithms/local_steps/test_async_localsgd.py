"""Asynchronous Local SGD: pseudo-gradients apply on arrival, momentum every N-th."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import SlowdownSpec
from dsgd_bench.testing.harness import RankRecord, run_rank

SLOW = SlowdownSpec("constant", ranks=(0,), factor=3.0)
LR = 0.1


def run(kind: str, ranks: int, **settings: Any) -> list[RankRecord]:
    """Run the workers (the first is a straggler) and the servers (the last ranks)."""

    def work(fabric: Fabric) -> RankRecord:
        options: dict[str, Any] = {"compute": 0.01, "slowdown": SLOW, "steps": 13}
        return run_rank(fabric, kind, settings=settings, **options)

    return World(ranks, AdversarialNetwork(jitter=0.3)).run(work)


def received_pseudo_gradients(records: list[RankRecord], every: int) -> list[Array]:
    """Return the pseudo-gradient of each message, matched by the server's reply."""
    *workers, server = records
    pseudo_gradients: dict[int, Array] = {}
    for record in workers:
        for end in range(every, len(record.models), every):
            same = [(model == record.models[end]).all() for model in server.models]
            pseudo_gradients[same.index(True)] = LR * np.sum(
                record.gradients[end - every : end], axis=0
            )
    return [pseudo_gradients[message] for message in range(1, len(server.models))]


@pytest.mark.parametrize("workers", [1, 2, 3, 4, 5, 8])
@pytest.mark.parametrize("delay", [None, 1, 3])
def test_server_applies_each_pseudo_gradient_and_momentum_every_nth(
    workers: int, delay: int | None
) -> None:
    every, a, mu, n = 3, 0.7, 0.9, delay or workers
    settings: dict[str, Any] = {"outer_lr": a, "outer_momentum": mu}
    if delay:
        settings["delay"] = delay
    records = run("async-localsgd", workers + 1, every=every, **settings)
    x = records[-1].models[0]
    m, added = np.zeros_like(x), np.zeros_like(x)
    pseudo_gradients = received_pseudo_gradients(records, every)
    assert len(pseudo_gradients) == 4 * workers
    for message, pseudo_gradient in enumerate(pseudo_gradients, start=1):
        x = x - a * pseudo_gradient / n
        added = added + pseudo_gradient / n
        if message % n == 0:
            m, added = mu * m + added, np.zeros_like(x)
            x = x - a * mu * m
        # rounding error of about thirty messages on models of order one
        np.testing.assert_allclose(records[-1].models[message], x, rtol=0, atol=1e-13)


@pytest.mark.parametrize("momentum", [0.0, 0.9])
@pytest.mark.parametrize("ranks", [1, 2, 3])
def test_single_worker_matches_local_sgd_with_outer_optimizer(
    ranks: int, momentum: float
) -> None:
    """Cover a worker that is its own server, one server, and two servers."""
    same: dict[str, Any] = {"every": 4, "outer_lr": 0.7, "outer_momentum": momentum}
    actual = run("async-localsgd", ranks, servers=max(ranks - 1, 1), **same)[0]
    reference = run("diloco", 1, **same)[0]
    np.testing.assert_allclose(actual.models, reference.models, rtol=0, atol=1e-14)


@pytest.mark.parametrize("workers", [1, 2, 3, 4, 5, 8])
def test_one_local_step_without_momentum_matches_asgd(workers: int) -> None:
    plain = {"every": 1, "outer_lr": 1.0, "outer_momentum": 0.0}
    actual = run("async-localsgd", workers + 1, **plain)
    reference = run("asgd", workers + 1)
    for one, other in zip(actual, reference, strict=True):
        # z - (z - lr g) instead of lr g: rounding error of a hundred steps
        np.testing.assert_allclose(one.models, other.models, rtol=0, atol=1e-13)
        np.testing.assert_array_equal(
            one.column("staleness"), other.column("staleness")
        )


def test_resume_keeps_local_steps_and_momentum() -> None:
    """After seven steps, one step is unsent and one momentum update is pending."""

    def work(fabric: Fabric) -> tuple[Array, Array]:
        options: dict[str, Any] = {"settings": {"every": 2, "delay": 2}}
        whole = run_rank(fabric, "async-localsgd", steps=14, **options)
        first = run_rank(fabric, "async-localsgd", steps=7, **options)
        rest = run_rank(fabric, "async-localsgd", steps=14, before=first, **options)
        return whole.final, rest.final

    for whole, resumed in World(2).run(work):
        np.testing.assert_array_equal(resumed, whole)
