"""Baseline for ``bench simulator``: a minimal discrete-event loop for pairwise gossip.

There is one heap event per step, and the models are the rows of one matrix. It has no
network model, locks, timers, slowdowns, budget or trace, like a one-off script written
for a single experiment.
"""

from heapq import heapify, heapreplace
from time import perf_counter

import numpy as np

from dsgd_bench.arrays import rng

LR = 0.1

SAMPLE_COUNT = 1024
"""Number of distinct samples. Each gradient uses one."""


def simulate_gossip(workers: int, dimension: int, steps: int, seconds: float) -> float:
    """Simulate workers on a ring that average with a random neighbor in each step.

    Parameters
    ----------
    workers, dimension, steps : int
        Number of workers, float32 elements per model, and steps per worker.
    seconds : float
        Median virtual time of a gradient; the times are log-normal.

    Returns
    -------
    float
        Wall-clock time of the simulation, in seconds.
    """
    random = rng.generator(0, "bench")
    centers = random.random((SAMPLE_COUNT, dimension), np.float32)
    curvature = random.random(dimension, np.float32)
    total = workers * steps
    durations = random.lognormal(np.log(seconds), 0.2, total).tolist()
    samples = random.integers(SAMPLE_COUNT, size=total).tolist()
    directions = random.choice([-1, 1], total).tolist()
    models = np.zeros((workers, dimension), np.float32)
    offset, g = np.empty((2, dimension), np.float32)
    started = perf_counter()
    events = [(durations[k], k) for k in range(workers)]
    heapify(events)
    for duration, sample, direction in zip(durations, samples, directions, strict=True):
        time, k = events[0]
        x, other = models[k], models[(k + direction) % workers]
        np.subtract(x, centers[sample], out=offset)
        np.multiply(offset, curvature, out=g)
        np.dot(offset, g)  # twice the loss
        np.add(x, other, out=x)
        np.multiply(x, 0.5, out=x)
        other[:] = x
        np.multiply(g, LR, out=g)
        np.subtract(x, g, out=x)
        heapreplace(events, (time + duration, k))
    return perf_counter() - started
