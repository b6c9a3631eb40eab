"""The answer's notes on what the prediction assumes, and on where it is weak."""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from dsgd_bench.algorithms import BALANCED, BASELINE
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.conditions import name_size
from dsgd_bench.report.gpu_paths import describe_gpu_links
from dsgd_bench.report.tables.numbers import format_rounded
from dsgd_bench.spec.network import PRESETS
from dsgd_bench.tools.standard.advice import sensitivity
from dsgd_bench.tools.standard.advice.advisor import Advice
from dsgd_bench.tools.standard.advice.grid import GridEntry, Objection
from dsgd_bench.tools.standard.advice.options import has_late_momentum
from dsgd_bench.tools.standard.advice.ranking import Standing
from dsgd_bench.tools.standard.advice.rows import CONDITIONS, SLOW_RANK, split_condition
from dsgd_bench.tools.standard.report import places
from dsgd_bench.tools.standard.report.caveats import SHORT_REMEDY
from dsgd_bench.tools.standard.report.names import describe_remedy, name_row
from dsgd_bench.tools.standard.report.table import format_speedup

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

LATE_MOMENTUM = "SGD's momentum acts one step late in it, which can ruin a run"

UNKNOWN_SEQUENCES = (
    "Load balancing of all-reduce moves whole sequences, so it is left out: give"
    " --set problem.tokens_per_sample=N, and --batch in sequences."
)


def warn_of_guess(advice: Advice, main: Standing) -> str:
    """Return a sentence if a guessed critical batch decides the advice."""
    below, above = sensitivity.find_guess_winners(advice, main.situation)
    choices = []
    if below:
        choices.append(f"{name_row(below.row)} at a quarter of it")
    if above:
        choices.append(f"{name_row(above.row)} at four times as much")
    if not choices:
        return ""
    return (
        "The advice depends on a guessed critical batch, and would be"
        f" {join_names(choices)}."
    )


def describe_assumptions(advice: Advice, main: Standing) -> Iterator[str]:
    """Yield sentences on the critical batch, and on the cost of a smaller batch."""
    if not main.leaders:
        return
    target, winner = advice.target, main.leaders[0]
    unit = "tokens" if target.tokens_per_sample else "samples"
    batch = format_rounded((target.tokens_per_sample or 1) * target.critical_batch)
    hint = "a guess; give " if target.assumes_critical_batch else ""
    yield f"A critical batch of {batch} {unit} ({hint}--critical-batch)."
    rival = main.rival.row if main.rival else ""
    if speedups := sensitivity.compare_rows(advice, main.situation, winner.row, rival):
        low, high = map(format_speedup, speedups)
        speedup = "speedup" if rival == BASELINE else f"speedup over {name_row(rival)}"
        yield f"The {speedup} is {low} at a quarter of that, and {high} at four times."
    settings = advice.grid.find_trial(main.situation).factors
    is_emulated = settings["compute.mode"] != "measured"
    has_fixed_cost = settings.get("compute.fixed_fraction")
    if winner.form.kind == BALANCED and is_emulated and not has_fixed_cost:
        yield "A gradient's time is proportional to its batch (compute.fixed_fraction)."


def describe_widths(main: Standing) -> Iterator[str]:
    """Yield a sentence on the rows whose times need 16-bit messages."""
    rows = [entry for entry in main.ranked if not entry.is_alone]
    halved = [name_row(entry.row) for entry in rows if entry.form.is_halved]
    others = [name_row(entry.row) for entry in rows if not entry.form.is_halved]
    if halved:
        names = join_names(halved)
        if len(halved) > len(others) + 1:
            names = (
                f"all algorithms but {join_names(others)}"
                if others
                else "all algorithms"
            )
        yield (
            f"Messages have 16 bits for {names}; --set benchmark.min_message_bits=32"
            " forbids that."
        )


def describe_table(main: Standing) -> Iterator[str]:
    """Yield a sentence on the remedies that the ranked times include."""
    remedied = defaultdict(list)
    for entry in main.ranked:
        if entry.deployment.remedy and not entry.is_alone:
            phrase = describe_remedy(entry, main.situation.size)
            remedied[phrase].append(name_row(entry.row))
    if shown := [f"{join_names(names)} {phrase}" for phrase, names in remedied.items()]:
        yield f"It shows {'; '.join(shown)}."


def describe_limits(advice: Advice, main: Standing) -> Iterator[str]:
    """Yield sentences on the limits that affect the main advice."""
    optimizer = "SGD, not Adam" if advice.target.uses_adam else "SGD"
    if any(entry.row != BASELINE and not entry.is_alone for entry in main.ranked):
        yield f"The prediction was fitted to tiny networks with {optimizer}."
    yield from _describe_extrapolation(advice)
    if main.ranked and not advice.target.has_samples:
        yield "For times as well as speedups, give --samples or --tokens."
    yield from _describe_withheld(advice, [main])
    if main.leaders and has_late_momentum(main.leaders[0].form, advice.target):
        yield f"Watch the loss of {name_row(main.winner)}: {LATE_MOMENTUM}."
    if _lacks_balancing(advice, main):
        yield UNKNOWN_SEQUENCES
    if rival := sensitivity.find_gpu_update_winner(advice, main.situation):
        yield (
            "The optimizer's slow steps on CPUs decide the ranking: on GPUs,"
            f" {name_row(rival.row)} would win."
        )


def describe_minor_limits(advice: Advice, main: Standing) -> Iterator[str]:
    """Yield sentences on the table's other conditions, and on the links."""
    size = main.situation.size
    others = [
        standing
        for standing in advice.standings.values()
        if standing.situation.size == size and standing is not main
    ]
    yield from _describe_withheld(advice, others)
    is_stated = _lacks_balancing(advice, main)
    if not is_stated and any(_lacks_balancing(advice, other) for other in others):
        yield UNKNOWN_SEQUENCES
    settings = advice.grid.find_trial(main.situation).factors
    if settings.get("network.name") in PRESETS and size.nodes > 1:
        yield NOMINAL_RATE
    if links := describe_gpu_links(settings):
        yield links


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
    if slowdowns or delays:
        yield "Each time in these columns has its own plan in summary.json."


def _describe_extrapolation(advice: Advice) -> Iterator[str]:
    sizes, names = set(), set()
    for situation, standing in advice.standings.items():
        for entry in standing.ranked:
            if entry.remark:
                sizes.add(situation.size)
                names.add(name_row(entry.row))
    if names:
        smallest = name_size(min(sizes), advice.grid.sizes)
        where = f" from {smallest} on" if len(advice.grid.sizes) > 1 else ""
        yield f"It is extrapolated for {join_names(sorted(names))}{where}."


def _lacks_balancing(advice: Advice, standing: Standing) -> bool:
    """Return whether all-reduce has a slow rank, but may not balance its load."""
    if not (advice.target.hides_sequences and standing.baseline):
        return False
    curves = [option.curve for option in advice.options[standing.situation]]
    has_faults = standing.situation in advice.fault_costs
    return any(x.slowdown.ranks or (has_faults and x.model.paces) for x in curves)


def _describe_withheld(advice: Advice, standings: Iterable[Standing]) -> Iterator[str]:
    """Yield why a row that leads a column of the table is not advised there."""
    conditions = defaultdict(list)
    for standing in standings:
        for entry in standing.ranked if standing.withheld else ():
            if entry is standing.leaders[0]:
                break
            if entry.cautious_cost > entry.cost.value:
                when = places.name_condition(standing.situation.condition)
                conditions[entry.row, _explain_doubt(entry)].append(when)
    for (row, doubt), whens in conditions.items():
        when = f" {join_names(whens)}" if len(advice.grid.conditions) > 1 else ""
        yield f"{name_row(row)} is ahead{when}, but {doubt}."


def _explain_doubt(entry: GridEntry) -> str:
    if entry.is_usable and has_late_momentum(entry.form, entry.target):
        return LATE_MOMENTUM
    return OBJECTIONS[entry.objection]
