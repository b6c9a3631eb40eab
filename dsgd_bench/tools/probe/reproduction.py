"""Check that an imported profile reproduces the rows of its benchmark logs."""

from collections.abc import Sequence

from msgspec import structs

from dsgd_bench.fabric.virtual.flow_network import create_interconnect
from dsgd_bench.spec.argument_types import format_exact_size
from dsgd_bench.spec.machine_profile import MachineProfile, OperationTimings
from dsgd_bench.tools.probe.fit import BITS

MAX_ERROR = 0.05
"""Relative error up to which a row counts as reproduced."""

OSU_WINDOW = 64
"""Number of messages that osu_bw sends before it waits for a reply, by default."""


def allreduce_seconds(profile: MachineProfile, ranks: int) -> list[float]:
    """Return the simulated time of an all-reduce at each measured size."""
    network = create_interconnect(profile.network(ranks), ranks)
    return [
        sum(network.collective("all-reduce", size, 0, 0.0))
        for size in profile.allreduce[ranks].sizes
    ]


def with_best_algorithm(profile: MachineProfile) -> MachineProfile:
    """Return the profile, with the hierarchical all-reduce if the times call for it."""
    error = _largest_error(profile)
    if error <= MAX_ERROR:
        return profile
    hierarchical = structs.replace(profile, hierarchical=True)
    return hierarchical if _largest_error(hierarchical) < error else profile


def _largest_error(profile: MachineProfile) -> float:
    errors = (
        abs(simulated / measured - 1)
        for ranks, timings in profile.allreduce.items()
        for simulated, measured in zip(
            allreduce_seconds(profile, ranks), timings.medians, strict=True
        )
    )
    return max(errors, default=0.0)


def message_seconds(
    link: OperationTimings, sizes: Sequence[int], *, streamed: bool
) -> list[float]:
    """Return the time per message on a link, alone or in the stream of osu_bw."""
    latency = 2 * link.seconds / OSU_WINDOW if streamed else link.seconds
    return [latency + BITS * size / link.rate for size in sizes]


def describe_misses(timings: OperationTimings, simulated: Sequence[float]) -> str:
    """Return the sizes at which a time of any run is not reproduced, or ``""``."""
    errors = {
        size: max(seconds / fastest - 1, seconds / slowest - 1, key=abs)
        for size, fastest, slowest, seconds in zip(
            timings.sizes, timings.p10, timings.p90, simulated, strict=True
        )
    }
    missed = [size for size, error in errors.items() if abs(error) > MAX_ERROR]
    if not missed:
        return ""
    worst = max(missed, key=lambda size: abs(errors[size]))
    text = f"at {_format_size(worst)}"
    if len(missed) > 1:
        text += (
            f", and by more than {100 * MAX_ERROR:g} % at {len(missed)} of "
            f"{len(errors)} sizes, from {_format_size(missed[0])} to "
            f"{_format_size(missed[-1])}"
        )
    return f"the simulated time is off by {100 * errors[worst]:+.0f} % {text}"


def _format_size(size: int) -> str:
    text = format_exact_size(size)
    return f"{text}B" if text.isdigit() else text
