"""Timings of imagined jobs, as an offer would measure them."""

import numpy as np

STEPS = 4


def build_round(step, gradients, *, loading=0.0, update=0.0, noise=0.0):
    """Return a round whose steps take `step`, and whose ranks have these `gradients`.

    The gradients are alternately shorter and longer by the share `noise`.
    """
    from dsgd_bench.pytorch.offer.timing import Round

    alone = np.array([[[loading, own, update]] * STEPS for own in gradients])
    alone[..., 1] *= 1 + noise * (-1) ** np.arange(STEPS)
    together = np.array([[[loading, step - loading - update, update]] * STEPS])
    return Round(together.repeat(len(gradients), axis=0), alone)


def build_timing(hosts, step, gradients, *, device="cpu", **parts):
    """Return one round of a model of 1 MB; each letter of `hosts` is a rank's host."""
    from dsgd_bench.pytorch.offer.timing import Link, Timing

    nodes = len(set(hosts))
    return Timing(
        [f"host-{letter}" for letter in hosts],
        device,
        10**6,
        between=Link(2e8, 2.5e-4) if nodes > 1 else None,
        inside=Link(3e9, 1e-4) if len(hosts) > nodes else None,
        rounds=[build_round(step, gradients, **parts)],
    )
