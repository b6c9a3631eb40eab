"""The answer's notes on what the prediction assumes, and on where it is weak."""

from collections import defaultdict
from collections.abc import Iterator

from dsgd_bench.analysis.standard.advice import sensitivity
from dsgd_bench.analysis.standard.advice.advisor import Advice
from dsgd_bench.analysis.standard.advice.grid import Objection
from dsgd_bench.analysis.standard.advice.ranking import Standing
from dsgd_bench.analysis.standard.advice.rows import (
    CONDITIONS,
    SLOW_RANK,
    split_condition,
)
from dsgd_bench.analysis.standard.hours.targets import Target
from dsgd_bench.config.standard.benchmark_forms import BASELINE
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.standard import places
from dsgd_bench.report.standard.caveats import SHORT_REMEDY
from dsgd_bench.report.standard.names import describe_remedy, name_row
from dsgd_bench.report.standard.table import format_speedup
from dsgd_bench.report.tables.numbers import format_rounded
from dsgd_bench.spec.network import PRESETS

NOMINAL_RATE = (
    "The links deliver their nominal rate (--bandwidth), although real DDP steps on AWS"
    " took up to four times as long as that implies."
)

GUESS_ERROR = 4
"""Factor by which a guessed critical batch may easily be wrong."""

GUESS_WARNING = (
    "The advice depends on a guess of your model's critical batch, and a somewhat"
    " different value would change it."
)

OBJECTIONS = {
    None: "only if stale gradients do little harm",
    Objection.NEEDS_SGD: "it cannot train with Adam",
    Objection.UNVERIFIED: "its trials were too short to measure how stale its gradients"
    f" are; {SHORT_REMEDY}",
}
"""The reasons not to advise the row with the shortest time."""


def rests_on_guess(target: Target, batches: tuple[float, float]) -> bool:
    """Return whether the advice holds for few `batches` around a guessed one."""
    (low, high), guess = batches, target.critical_batch
    return (
        target.assumes_critical_batch and min(guess / low, high / guess) < GUESS_ERROR
    )


def describe_assumptions(
    advice: Advice, main: Standing, batches: tuple[float, float]
) -> Iterator[str]:
    """Yield sentences on the critical `batches` of the advice, and on the links."""
    target, situation = advice.target, main.situation
    if main.leaders:
        length = target.tokens_per_sample or 1
        unit = "tokens" if target.tokens_per_sample else "samples"
        low, high = (format_rounded(length * batch, 2) for batch in batches)
        hint = "a guess; give " if target.assumes_critical_batch else ""
        yield (
            f"The critical batch, at which training needs twice the {unit}, is"
            f" {format_rounded(length * target.critical_batch)}"
            f" ({hint}--critical-batch)."
        )
        if low == high:
            yield "If it is half or twice that, another algorithm wins."
        else:
            yield (
                "The advised algorithm is the best, or close to it, for critical"
                f" batches from {low} to {high}."
            )
    network = advice.grid.find_trial(situation).factors.get("network.name")
    if network in PRESETS and situation.size.nodes > 1:
        yield NOMINAL_RATE


def describe_limits(advice: Advice, main: Standing) -> Iterator[str]:
    """Yield sentences on the prediction's origin, and on rows that seem faster."""
    optimizer = "SGD, not Adam" if advice.target.uses_adam else "SGD"
    if main.ranked:
        yield f"The prediction was fitted to tiny networks with {optimizer}."
    yield from _describe_extrapolation(advice)
    if main.ranked and not advice.target.has_samples:
        yield "For times as well as speedups, give --samples or --tokens."
    yield from _compare_with_sixteen_bits(advice, main)
    yield from _describe_withheld(advice, main)
    if rival := sensitivity.find_gpu_update_winner(advice, main.situation):
        yield (
            "The optimizer's slow steps on CPUs decide the ranking: on GPUs,"
            f" {name_row(rival.row)} would win."
        )


def describe_injected(advice: Advice, main: Standing) -> Iterator[str]:
    """Yield sentences on the benchmark's own slowdowns, which are no faults."""
    size, slowdowns, delays = main.situation.size, [], []
    for situation, standing in advice.standings.items():
        family, factor = split_condition(situation.condition)
        if situation.size != size or factor is None:
            continue
        if family == SLOW_RANK:
            text = f"{factor:g} times as long"
            if standing.baseline and (
                remedy := describe_remedy(standing.baseline, size)
            ):
                text += f", and all-reduce then runs {remedy}"
            slowdowns.append(text)
        elif family == places.HEAVY_TAIL:
            mean_delay = (factor - 1) / (CONDITIONS[family].alpha - 1)
            delays.append(f"{100 * mean_delay:.0f} %")
    if slowdowns:
        yield f"The slow rank takes {'; or '.join(slowdowns)}."
    if delays:
        amounts = join_names(delays, "or")
        yield f"The random delays add {amounts} on average, on all ranks."


def _describe_extrapolation(advice: Advice) -> Iterator[str]:
    sizes, names = set(), set()
    for situation, standing in advice.standings.items():
        for entry in standing.ranked:
            if entry.remark:
                sizes.add(situation.size)
                names.add(name_row(entry.row))
    if names:
        smallest = places.name_size(min(sizes), advice.grid.sizes)
        where = f" from {smallest} on" if len(advice.grid.sizes) > 1 else ""
        yield f"It is extrapolated for {join_names(sorted(names))}{where}."


def _compare_with_sixteen_bits(advice: Advice, main: Standing) -> Iterator[str]:
    """Yield what remains of the gain if all-reduce merely halves its messages."""
    if not main.leaders or main.winner == BASELINE:
        return
    if rival := advice.find_sixteen_bit_baseline(main.situation):
        speedup = format_speedup(rival.cost.value / main.leaders[0].cost.value)
        yield f"If all-reduce sends 16 bits, the advice's speedup falls to {speedup}."


def _describe_withheld(advice: Advice, main: Standing) -> Iterator[str]:
    """Yield why a row that leads a column of the table is not advised there."""
    conditions, size = defaultdict(list), main.situation.size
    for situation, standing in advice.standings.items():
        if situation.size == size and (entry := standing.withheld):
            when = places.name_condition(situation.condition)
            conditions[entry.row, entry.objection].append(when)
    for (row, objection), whens in conditions.items():
        where = f"on {places.name_size(size, advice.grid.sizes)}"
        if len(whens) < len(advice.grid.conditions):
            where += f" {join_names(whens)}"
        yield f"{name_row(row)} is ahead {where}, but {OBJECTIONS[objection]}."
