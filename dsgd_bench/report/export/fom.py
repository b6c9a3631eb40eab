"""Machine-readable output: figure-of-merit (FOM) lines and a final status line.

Each line has the form ``FOM <name> <value> <unit>``. Fields are separated by one space
and contain none, so that tools such as ReFrame, Ramble and JUBE can parse them with
regular expressions. See docs/reference/output.md for the reference.
"""

import hashlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Literal

from dsgd_bench.analysis import labels, legacy_runs, obsolete_runs
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.verification.results import TrialVerification
from dsgd_bench.config import former_settings, naming
from dsgd_bench.io.escape import token
from dsgd_bench.io.fom_line import FigureOfMerit, format_fom
from dsgd_bench.io.trial_folder import TrialOutcome
from dsgd_bench.report import former_names
from dsgd_bench.report.export.former_rows import list_released_subsets
from dsgd_bench.report.export.metrics import (
    ALL_REDUCE,
    FOM_METRICS,
    FREE_AVERAGE,
    SUSTAINED_TIME,
    TARGET_RESOLUTION,
)

SENTINEL = "DSGD_BENCH_RESULT"

Spelling = Literal["current", "former", "both"]

COUNTED_OUTCOMES = {
    "finished": (TrialOutcome.FINISHED,),
    "failed": (TrialOutcome.FAILED,),
    "unreadable": (TrialOutcome.UNREADABLE,),
    "missing": (TrialOutcome.MISSING, TrialOutcome.STOPPED),
}
"""The outcomes that each ``trials_<name>`` count includes."""

RULE_KEY = "algorithm.rule"

OPTIONAL_KEYS = (labels.ACCUMULATION_KEY, labels.PARAMETERS_KEY, labels.CONDITION_KEY)
"""Settings that appear only in the names of the trials that have them."""

NOT_RUN = ("crashed", "unreadable")
"""Statuses of runs that have no metrics."""


def fom_lines(
    rows: Sequence[RunMetrics],
    verified: Sequence[TrialVerification],
    states: Sequence[str],
    spelling: Spelling = "both",
    *,
    both_names: bool = True,
    own_figures: Callable[[RunMetrics], Iterable[FigureOfMerit]] = lambda _: (),
) -> Iterator[str]:
    """Yield the figures of merit of each trial, followed by the trial counts.

    Parameters
    ----------
    rows : sequence of RunMetrics
        Metrics of each trial that has a row in the report.
    verified : sequence of TrialVerification
        Verification result of each finished trial.
    states : sequence of str
        Outcome of each trial; see `collect.CollectedTrials`.
    spelling : str
        Whether a setting of `Facts.former_settings` appears under its ``"current"``
        name, its ``"former"`` name, or ``"both"`` on separate lines.
    both_names : bool
        Whether the names in `compat.renamed_settings` appear in both forms on separate
        lines, rather than only in the form that `rows` have.
    own_figures : callable
        Returns the figures that a trial's kind of report adds, which come first.
    """
    completed = [row for row in rows if row.status not in NOT_RUN]
    use_former = {"current": [False], "former": [True], "both": [False, True]}
    spellings = [
        trial_names(each, former=former, rules=rules)
        for each in (with_both_names(rows) if both_names else [rows])
        for former in use_former[spelling]
        for rules in (True, False)
    ]
    if spelling != "former":
        for subset in list_released_subsets(rows):
            spellings.append(spellings[0] | trial_names(subset))
    for row in completed:
        key = row.trial.study, row.trial.id
        for label in dict.fromkeys(spelled[key] for spelled in spellings):
            for metric, value, unit in (*own_figures(row), *_metrics(row)):
                yield format_fom(f"{metric}[{label}]", value, unit)
    with_target = [row for row in completed if row.trial.target]
    yield format_fom("trials", len(states), "count")
    for state, outcomes in COUNTED_OUTCOMES.items():
        count = sum(outcome in outcomes for outcome in states)
        yield format_fom(f"trials_{state}", count, "count")
    if count := states.count(TrialOutcome.OMITTED):
        yield format_fom("trials_omitted", count, "count")
    invalid = sum(bool(trial.failed) for trial in verified)
    yield format_fom("trials_invalid", invalid, "count")
    if with_target:
        yield format_fom(
            "trials_at_target", sum(row.reached for row in with_target), "count"
        )


def with_both_names(rows: Sequence[RunMetrics]) -> list[list[RunMetrics]]:
    """Return the rows with the current names of their settings, and with the former."""
    return [
        [former_names.respell(row, former=former) for row in rows]
        for former in (False, True)
    ]


def sentinel(valid: bool, ids: Iterable[str]) -> str:
    """Return the final status line: OK or FAIL, and a hash of the trial ids."""
    digest = hashlib.sha256("\n".join(sorted(ids)).encode()).hexdigest()[:12]
    return f"{SENTINEL} {'OK' if valid else 'FAIL'} id={digest}"


def trial_names(
    rows: Sequence[RunMetrics],
    *,
    seeds: bool = True,
    former: bool = False,
    rules: bool = True,
) -> dict[tuple[str, str], str]:
    """Return a unique name without spaces for each trial, keyed by study and trial id.

    A name consists of the algorithm and its settings, the rank count, the slowdown, any
    other settings that differ between the trials, and the seed if `seeds` is true. The
    trial id is appended if the name is still ambiguous. Values that a search chose are
    not part of a name.

    If `former` is true, renamed settings use their former names. If `rules` is false,
    an outdated rule version is omitted, as it was while that version was current,
    unless the trials include several versions of the same algorithm.
    """
    flat = [row for row in rows if not row.trial.cell.is_per_node]
    keys = [*_varying_settings(flat or rows), labels.ACCUMULATION_KEY]
    several_studies = len({row.trial.study for row in rows}) > 1
    present = {(row.trial.algorithm, row.trial.factors.get(RULE_KEY)) for row in rows}
    rule_counts = Counter(kind for kind, _ in present)
    names_by_trial = {}
    for row in rows:
        parts = [f"study={row.trial.study}"] if several_studies else []
        with_rule = rules or rule_counts[row.trial.algorithm] > 1
        label = _label(row, former=former, with_rule=with_rule)
        parts += [part.replace(" ", "=", 1) for part in label.split(", ")]
        parts += [f"ranks={row.trial.ranks}", f"slowdown={row.trial.slowdown}"]
        own_keys = [labels.GROUP_KEY] if row.trial.cell.is_per_node else []
        parts += [
            f"{name}={_format_setting(row, name)}"
            for name in dict.fromkeys([*keys, *own_keys])
            if _is_in_name(name, row)
        ]
        parts += [f"seed={row.trial.seed}"] * seeds
        names_by_trial[row.trial.study, row.trial.id] = ",".join(map(token, parts))
    counts = Counter(names_by_trial.values())
    return {
        key: f"{name},id={token(key[1])}" if counts[name] > 1 else name
        for key, name in names_by_trial.items()
    }


def _is_in_name(key: str, row: RunMetrics) -> bool:
    if key == labels.REFERENCE_BATCH_KEY:  # the forms of other conditions make it vary
        return row.trial.cell.addition != "condition"
    return key not in OPTIONAL_KEYS or key in row.trial.factors


def _label(row: RunMetrics, *, former: bool, with_rule: bool) -> str:
    algorithm = former_settings.with_former_switches(
        row.trial.algorithm, row.trial.fixed_settings
    )
    label = naming.label(algorithm) if former and algorithm else row.trial.label
    rule = f"rule {row.trial.factors.get(RULE_KEY)}"
    kind, *parts = (part for part in label.split(", ") if part != rule)
    is_earlier = row.trial.omits_rule or rule in row.trial.label.split(", ")
    show_rule = with_rule and is_earlier
    return ", ".join([kind, *[rule] * show_rule, *parts])


def _format_setting(row: RunMetrics, name: str) -> str:
    if name in row.trial.searched_keys:
        return "tuned"
    factors = row.trial.factors
    return labels.format_short(factors[name]) if name in factors else ""


def _metrics(row: RunMetrics) -> Iterator[tuple[str, float, str]]:
    sustained, row = row.target, row.at_first_crossing()
    if row.trial.target:
        never = float("inf")
        reached = row.target.seconds
        yield "time_to_target", never if reached is None else reached, "s"
    for metric in FOM_METRICS:
        value = metric.of(row)
        if value is not None:
            yield metric.name, value, metric.unit
    if "waiting" in row.times.shares:
        yield "waiting", row.times.shares["waiting"], "1"
    if row.trial.target:
        free_average = row.target.free_average
        yield (
            FREE_AVERAGE.name,
            never if free_average is None else free_average,
            FREE_AVERAGE.unit,
        )
        for metric in (TARGET_RESOLUTION, ALL_REDUCE):
            if (value := metric.of(row)) is not None:
                yield metric.name, value, metric.unit
        if row.target.rule:  # the rule is encoded in a metric's name
            yield f"target_rule_{token(row.target.rule).replace('-', '_')}", 1, "1"
        yield "target_legacy", int(row.target.legacy), "1"
    if row.trial.target and sustained.is_sustained:
        seconds = sustained.seconds
        yield SUSTAINED_TIME.name, never if seconds is None else seconds, "s"


def _varying_settings(rows: Sequence[RunMetrics]) -> list[str]:
    """Return the settings that differ between rows, except ranks and the definition."""
    trials = [obsolete_runs.without_tag(row.trial) for row in rows]
    differing = labels.varying_fixed_keys(trials)
    return [
        name for name in differing if name not in ("ranks", legacy_runs.DEFINITION_KEY)
    ]
