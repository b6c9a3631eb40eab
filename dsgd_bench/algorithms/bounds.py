"""Lower bounds on the step time of algorithms, for links of known bandwidth.

The bounds assume t seconds of emulated compute, a model of M bytes, and full-duplex
links of B bytes per second in each direction. Sequential phases add up, and overlapped
phases take as long as the longer one. Apart from compute, only transfers take time.
No implementation can beat a bound, so the gap to it is the implementation's overhead.

If links differ, synchronous workers wait for the slowest link of each step.
Asynchronous workers run at their own pace, limited by the links, locks or servers that
they share. Their "time per step" is n divided by the total throughput of the n workers,
in gradients per second.
"""

import numpy as np

from dsgd_bench.algorithms.facts import Bound, Case, Floats

SYMBOLS = (
    "t: emulated gradient time; M: model size in bytes; B: link bandwidth in each"
    " direction (if links differ, of the slowest link that a step waits for); n:"
    " workers; k: servers; deg: messages per rank and step; H: steps between exchanges"
)
"""Legend of the symbols in the formulas, for reports."""


# ------------------------------------------------------------------ synchronous


def after_all_reduce(case: Case) -> Bound:
    """Return the bound for a gradient followed by a ring all-reduce.

    Each rank sends 2(n - 1)/n models to the next, which is optimal for equal links. If
    only one link is slow, another schedule could send just one model over it.
    """
    seconds = case.compute.max() + ring(case).max()
    return Bound(seconds, "t + 2(n-1)/n·M/B")


def overlapped_all_reduce(case: Case) -> Bound:
    """Return the bound for a ring all-reduce overlapped with the backward pass.

    The achievable overlap depends on the layers, so the bound assumes perfect overlap.
    """
    seconds = max(case.compute.max(), ring(case).max())
    return Bound(seconds, "max(t, 2(n-1)/n·M/B)")


def periodic_all_reduce(case: Case) -> Bound:
    """Return the bound for a blocking all-reduce every H steps."""
    seconds = case.compute.max() + ring(case).max() / case.every
    return Bound(seconds, "t + 2(n-1)/n·M/(H·B)")


def late_all_reduce(case: Case) -> Bound:
    """Return the bound for an all-reduce every H steps, overlapped with the next H."""
    seconds = max(case.compute.max(), ring(case).max() / case.every)
    return Bound(seconds, "max(t, 2(n-1)/n·M/(H·B))")


def overlapped_neighbors(case: Case) -> Bound:
    """Return the bound for a neighbor exchange overlapped with the gradient."""
    seconds = max(case.compute.max(), averaging(case).max())
    return Bound(seconds, f"max(t, {degree(case)}M/B)")


def after_neighbors(case: Case) -> Bound:
    """Return the bound for a gradient followed by a blocking neighbor exchange."""
    seconds = (case.compute + averaging(case)).max()
    return Bound(seconds, f"t + {degree(case)}M/B")


def after_round(case: Case) -> Bound:
    """Return the bound for a synchronous parameter server.

    Once the last gradient has arrived, each server sends n/k models. The worker that is
    answered last then computes and sends its next gradient. (A server that answers all
    workers concurrently, sharing its bandwidth equally, needs 2 n/k M/B.)
    """
    out, own = served(case), own_link(case)
    seconds = max(out + (case.compute + own).min(), (case.compute + 2 * own).max())
    return Bound(seconds, "t + (n/k + 1)·M/B")


def overlapped_round(case: Case) -> Bound:
    """Return the bound for a synchronous server round overlapped with a gradient."""
    out, own = served(case), own_link(case)
    seconds = max(case.compute.max(), out + own.min(), 2 * own.max())
    return Bound(seconds, "max(t, (n/k + 1)·M/B)")


# ------------------------------------------------------------------ asynchronous


def after_server(case: Case) -> Bound:
    """Return the bound for an asynchronous parameter server.

    Every H steps, a worker sends a gradient or pseudo-gradient and then receives a
    model. All workers share the servers' links.
    """
    h = case.every
    rates = 1 / (case.compute + 2 * own_link(case) / h)
    shared = served(case) / case.workers / h
    seconds = together(rates, np.full((1, case.workers), shared))
    if h == 1:
        return Bound(seconds, "max(t + 2M/B, n/k·M/B)")
    return Bound(seconds, "max(t + 2M/(H·B), n/k·M/(H·B))")


def restarting_server(case: Case) -> Bound:
    """Return the server bound if, with `restart`, only updates trigger a model send.

    With `restart`, a worker receives a model after each update, not after each of its
    gradients, so the bound has one transfer per gradient instead of two.
    """
    if not case.setup.settings["restart"]:
        return after_server(case)
    rates = 1 / (case.compute + own_link(case))
    shared = served(case) / case.workers
    seconds = together(rates, np.full((1, case.workers), shared))
    return Bound(seconds, "max(t + M/B, n/k·M/B)")


def overlapped_server(case: Case) -> Bound:
    """Return the bound for a server round trip overlapped with every H-th gradient."""
    t, h = case.compute, case.every
    rates = h / ((h - 1) * t + np.maximum(t, 2 * own_link(case)))
    shared = served(case) / case.workers / h
    seconds = together(rates, np.full((1, case.workers), shared))
    if h == 1:
        return Bound(seconds, "max(t, 2M/B, n/k·M/B)")
    return Bound(seconds, "max(t, ((H-1)t + 2M/B)/H, n/k·M/(H·B))")


def after_pair(case: Case) -> Bound:
    """Return the bound for a gradient followed by a full-duplex pairwise exchange.

    A replica takes part in one exchange at a time, and on average in two per gradient:
    one that its own worker initiates, and one that another worker initiates.
    """
    seconds = pairwise(case, 1, overlapped=False)
    return Bound(seconds, "max(t + M/B, 2M/B)")


def overlapped_pair(case: Case) -> Bound:
    """Return the bound for a pairwise exchange overlapped with the gradient."""
    return Bound(pairwise(case, 1, overlapped=True), "max(t, 2M/B)")


def alone(case: Case) -> Bound:
    """Return the compute-only bound, for workers that never wait for the network."""
    return Bound(case.workers / float((1 / case.compute).sum()), "t")


# ------------------------------------------------------------------ traffic


def ring(case: Case) -> Floats:
    """Return the busy time of each rank's link in a ring all-reduce, in seconds."""
    n = case.ranks
    traffic = np.roll(np.eye(n), 1, axis=1) * 2 * (n - 1) / n
    return case.links.busy(traffic * case.model)


def averaging(case: Case) -> Floats:
    """Return each link's busy seconds per step, averaged over the graph's period."""
    traffic = np.zeros((case.ranks, case.ranks))
    if case.graph is not None:
        for phase in case.graph.phases:
            for rank, targets in enumerate(phase):
                traffic[rank, list(targets)] += 1 / case.graph.period
    return case.links.busy(traffic * case.model)


def served(case: Case) -> float:
    """Return the busy seconds of the busiest server link if each worker sends a model.

    The replies take the same time.
    """
    traffic = np.zeros((case.ranks, case.ranks))
    traffic[: case.workers, case.workers :] = case.model / case.servers
    return float(case.links.busy(traffic)[case.workers :].max())


def own_link(case: Case) -> Floats:
    """Return each worker's seconds to send a model to the servers, uncontended."""
    seconds = np.zeros(case.workers)
    for worker in range(case.workers):
        traffic = np.zeros((case.ranks, case.ranks))
        traffic[worker, case.workers :] = case.model / case.servers
        seconds[worker] = case.links.busy(traffic).max()
    return seconds


def pairwise(case: Case, models: float, *, overlapped: bool) -> float:
    """Return the time per step of workers that exchange with random neighbors.

    A replica is locked by one exchange at a time, for the transfer time on the slower
    of the two workers' links.
    """
    n, graph = case.workers, case.graph
    drawn = np.zeros((n, n))  # probability that the row's rank picks the column's
    for rank, near in enumerate(graph.neighbors if graph is not None else ()):
        drawn[rank, list(near)] = 1 / max(len(near), 1)
    held = drawn * case.links.apart(models * case.model)
    own = held.sum(axis=1)
    t = case.compute
    rates = 1 / (np.maximum(t, own) if overlapped else t + own)
    return together(rates, held.T + np.diag(own))


def together(rates: Floats, costs: Floats) -> float:
    """Return n divided by the maximum throughput of n workers that share resources.

    Parameters
    ----------
    rates : array of shape (workers,)
        Gradients per second of each worker without contention.
    costs : array of shape (resources, workers)
        Seconds for which one gradient of a worker occupies a shared resource. Each
        resource can be busy all the time, and serves the cheapest workers first.
    """
    most = float(rates.sum())
    for cost in (*costs, costs.mean(axis=0)):  # each resource, then all pooled
        left, total = 1.0, 0.0
        for worker in np.argsort(cost):
            used = min(float(rates[worker] * cost[worker]), left)
            total += used / cost[worker] if cost[worker] else rates[worker]
            left -= used
        most = min(most, total)
    return rates.size / most


def degree(case: Case) -> str:
    """Return "deg·" for a formula, or "" if a rank sends one message per step."""
    once = case.graph is not None and case.graph.messages_per_step() == 1
    return "" if once else "deg·"
