"""The notes of a ranking from short runs: its tuning effort, omissions and limits."""

from collections.abc import Iterator, Sequence

from dsgd_bench.algorithms import ALGORITHMS, OVERLAPPED_BASELINE
from dsgd_bench.report.tables.numbers import format_number
from dsgd_bench.tools.recommender.condition_studies import uses_codec
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.description import describe_estimate
from dsgd_bench.tools.recommender.prediction import layout
from dsgd_bench.tools.recommender.short_runs.selection import Selection
from dsgd_bench.tools.recommender.workload import Scenario

_UNTUNED = "is untuned: it compares default settings at the study's learning rate"

UNTUNED_RANKING = f"This ranking {_UNTUNED}, and tuning can reverse it."

UNTUNED_MAP = f"This map {_UNTUNED}. For a tuned ranking of one cell, omit --map."

PROXY_LIMITS = (
    "These are short runs of a proxy (small MLP, IID data, under 70 steps). They "
    "cannot tell which settings suit your model, how it generalizes, or how it "
    "tolerates staleness, local steps and compression."
)

LONG_RUN_HINT = "For a long run, omit --no-tune and --tune-on."

MAX_NAMES = 6
"""Most untuned algorithms that a note names; the timing table has them all."""


def untuned(scenario: Scenario, left_out: Sequence[str]) -> tuple[str, ...]:
    """Return the notes of an untuned ranking."""
    notes = (
        f"Not simulated: {', '.join(left_out)}." if left_out else "",
        UNTUNED_RANKING,
        *_workload(scenario),
    )
    return tuple(filter(None, notes))


def tuned(scenario: Scenario, selected: Selection) -> tuple[str, ...]:
    """Return the notes of a tuned ranking."""
    notes = [f"Each algorithm was tuned with {selected.trials} trials (--trials)."]
    if at_edge := [
        f"{outcome.task.algorithm} ({', '.join(outcome.record.at_edge)})"
        for outcome in selected.outcomes
        if outcome.record and outcome.record.at_edge and outcome.seconds
        if not ALGORITHMS[outcome.trial.algorithm.kind].control
    ]:
        notes.append(f"Best at the edge of the searched range: {', '.join(at_edge)}.")
    if selected.outpaced:
        notes.append(
            "Tuned, but no setting reached the target within "
            f"{format_number(selected.search_limit)} s: {', '.join(selected.outpaced)}."
        )
    if names := selected.too_slow:
        excluded = (
            f"all {len(names)} others" if len(names) > MAX_NAMES else ", ".join(names)
        )
        notes.append(
            "Not tuned, because a clear win needs "
            f"{format_number(selected.required_throughput)} gradients/s, which they "
            f"miss even with their fastest settings: {excluded}."
        )
    if not scenario.conditions.has_own_problem:
        notes.append(
            f"{OVERLAPPED_BASELINE} is AllReduce-SGD with overlap; they share a search."
        )
    return (*notes, *_workload(scenario))


def assumptions(requested: Conditions) -> Iterator[str]:
    """Yield the assumptions about groups, and about a model given by its parameters."""
    if (size := requested.group_size) > 1:
        yield (
            f"AllReduce-SGD has one all-reduce over all {requested.ranks} ranks. The "
            f"other algorithms run between {requested.workers} workers, each of which "
            f"first averages the gradients of its {size} ranks. A gradient in the "
            "tables is such an average."
        )
    if estimate := describe_estimate(requested):
        yield f"Assumed: {estimate}. Give --gradient-time if you have measured it."
    if note := layout.describe_sharding(requested):
        yield f"{note} Short runs do not simulate that sharding."
    if requested.is_16_bit:
        names = [n for n in ALGORITHMS if uses_codec(n, {})]
        yield (
            "Algorithms with a codec are left out, because codecs compress 32-bit "
            f"values and the model is already sent in 16 bits: {', '.join(names)}. "
            "--precision fp32 includes them."
        )


def _workload(scenario: Scenario) -> tuple[str, ...]:
    """Return the notes on the model and on the simulated problem."""
    notes = (*assumptions(scenario.conditions), *scenario.notes)
    if scenario.conditions.has_own_problem:
        return notes
    return *notes, f"{PROXY_LIMITS} {LONG_RUN_HINT}"
