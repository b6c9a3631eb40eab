"""The answer's notes on what the prediction assumes, and on where it is weak."""

from collections import defaultdict
from collections.abc import Iterator

from dsgd_bench.analysis.standard.advice import sensitivity
from dsgd_bench.analysis.standard.advice.advisor import Advice
from dsgd_bench.analysis.standard.advice.grid import Objection
from dsgd_bench.analysis.standard.advice.ranking import Standing
from dsgd_bench.analysis.standard.advice.rows import CONDITIONS, SLOW_RANK, Situation
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.standard import places
from dsgd_bench.report.standard.caveats import SHORT_REMEDY
from dsgd_bench.report.standard.names import describe_remedy, name_row
from dsgd_bench.report.tables.numbers import format_rounded
from dsgd_bench.spec.network import PRESETS

NOMINAL_RATE = (
    "The links deliver their nominal rate (--bandwidth), although real DDP steps on AWS"
    " took up to four times as long as that implies."
)

OBJECTIONS = {
    None: "only if stale gradients do little harm",
    Objection.NEEDS_SGD: "it cannot train with Adam",
    Objection.UNVERIFIED: "its trials were too short to measure how stale its gradients"
    f" are; {SHORT_REMEDY}",
}
"""The reasons not to advise the row with the shortest time."""


def describe_assumptions(advice: Advice, main: Standing) -> Iterator[str]:
    """Yield sentences on the critical batch and on simulated links."""
    target, situation = advice.target, main.situation
    if main.leaders:
        length = target.tokens_per_sample or 1
        unit = "tokens" if target.tokens_per_sample else "samples"
        batches = sensitivity.find_critical_batch_range(advice, situation)
        low, high = (format_rounded(length * batch, 2) for batch in batches)
        hint = "a guess; give " if target.assumes_critical_batch else ""
        yield (
            f"A global batch of {format_rounded(length * target.critical_batch)}"
            f" doubles the {unit} that the model needs ({hint}--critical-batch)."
        )
        if low == high:
            yield "At half or twice that batch, another algorithm wins."
        else:
            yield f"The choice of algorithm holds from {low} to {high}."
    network = advice.grid.find_trial(situation).factors.get("network.name")
    if network in PRESETS and situation.size.nodes > 1:
        yield NOMINAL_RATE


def describe_limits(advice: Advice, main: Standing) -> Iterator[str]:
    """Yield sentences on the prediction's origin, and on rows that seem faster."""
    optimizer = "SGD, not Adam" if advice.target.uses_adam else "SGD"
    if main.ranked:
        yield f"The prediction was fitted to tiny networks with {optimizer}."
    yield from _describe_extrapolation(advice)
    yield from _describe_withheld(advice, main)
    if rival := sensitivity.find_gpu_update_winner(advice, main.situation):
        yield (
            "The optimizer's slow steps on CPUs decide the ranking: on GPUs,"
            f" {name_row(rival.row)} would win."
        )


def describe_injected(advice: Advice, main: Standing) -> Iterator[str]:
    """Yield sentences on the benchmark's own slowdowns, which are no faults."""
    size = main.situation.size
    if slowed := advice.standings.get(Situation(SLOW_RANK, size)):
        text = f"The slow rank takes {CONDITIONS[SLOW_RANK].factor:g} times as long"
        if slowed.baseline and (remedy := describe_remedy(slowed.baseline, size)):
            text += f", and all-reduce then runs {remedy}"
        yield f"{text}."
    if Situation(places.HEAVY_TAIL, size) in advice.standings:
        yield "The random delays add 50 % on average, on all ranks."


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
