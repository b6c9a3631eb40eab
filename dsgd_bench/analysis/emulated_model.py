"""The emulated model of a run: its size, its network and the cost of its arithmetic."""

from typing import NamedTuple

from dsgd_bench.analysis.metrics.run_record import RunMetrics

NOTABLE_ARITHMETIC_FRACTION = 0.15
"""Share of a step from which arithmetic on the host can change the ranking."""


class EmulatedModel(NamedTuple):
    """The conditions of a run with ``compute.parameters``.

    Attributes
    ----------
    parameters : int
        Size of the emulated model.
    gradient_seconds : float
        Its time for one micro-batch; 0 if times are resampled.
    bandwidth : float
        Bit/s of the simulated or throttled links; 0 on a real network.
    is_throttled : bool
        Whether software limits all links to `bandwidth`.
    hosts : int
        Number of real or simulated hosts.
    arithmetic_fraction : float
        Fraction of the workers' time in which CPUs processed the vectors, beyond the
        emulated gradient time. It is 0 on GPUs and in a simulation.
    """

    parameters: int
    gradient_seconds: float
    bandwidth: float
    is_throttled: bool
    hosts: int
    arithmetic_fraction: float

    @property
    def has_notable_arithmetic(self) -> bool:
        """Whether the answer warns of `arithmetic_fraction`."""
        return self.arithmetic_fraction >= NOTABLE_ARITHMETIC_FRACTION


def find_emulated_model(run: RunMetrics) -> EmulatedModel | None:
    """Return the emulated model of a run, if it has one."""
    settings, seconds = run.trial.factors, run.times.seconds
    if not (parameters := settings.get("compute.parameters")):
        return None
    limit = settings.get("slowdown.links.bandwidth", 0.0)
    selects_links = any(settings.get(f"slowdown.links.{x}") for x in ("ranks", "pairs"))
    is_throttled = bool(limit) and not selects_links
    simulated_bandwidth = settings.get("network.inter_node.bandwidth", 0.0)

    gradient_seconds = settings.get("compute.seconds", 0.0)
    compute, network = seconds.get("compute", 0.0), seconds.get("transfer", 0.0)
    micro_batches = run.times.gradients * run.trial.accumulation
    emulated = min(compute, gradient_seconds * micro_batches or compute)
    arithmetic = 0.0
    if run.fabric == "mpi" and settings.get("compute.device", "cpu") == "cpu":
        arithmetic = seconds.get("update", 0.0) + compute - emulated
        has_slow_links = limit or settings.get("slowdown.links.seconds")
        if run.trial.nodes == 1 and not has_slow_links:  # the CPUs copy and add
            arithmetic += network
    return EmulatedModel(
        parameters=parameters,
        gradient_seconds=gradient_seconds,
        bandwidth=limit if is_throttled else simulated_bandwidth,
        is_throttled=is_throttled,
        hosts=run.trial.nodes,
        arithmetic_fraction=arithmetic / (sum(seconds.values()) or 1.0),
    )
