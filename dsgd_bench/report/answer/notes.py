"""The paragraphs below the answer's results: seeds, scaling, forms and other causes."""

from collections.abc import Sequence
from itertools import combinations
from math import inf

from dsgd_bench.analysis import labels, stand_in
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.estimate import WithheldEstimate
from dsgd_bench.analysis.decision.result import Basis
from dsgd_bench.analysis.display_names import NO_SLOWDOWN, name_kind
from dsgd_bench.analysis.metrics.gpu_path import explain_staging
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.answer.main_table import find_plain
from dsgd_bench.report.answer.names import capitalize, name_conditions
from dsgd_bench.report.answer.verdict_reason import (
    Cause,
    find_cause,
    find_staging,
    for_answer,
)
from dsgd_bench.report.gpu_paths import RowPath, find_shared_path, format_paths
from dsgd_bench.report.tables.numbers import (
    TIMES,
    format_duration,
    format_number,
    format_span,
)
from dsgd_bench.spec import communication
from dsgd_bench.spec.tuning import TOLERANCE

MAX_NAMES = 5
"""Number of algorithms that a sentence lists before it counts the rest."""


def join_algorithms(
    configs: Sequence[ConfigSummary], plain: ConfigSummary | None = None
) -> str:
    """Return "AD-PSGD, DASGD and SGP"; the end of a long list is counted.

    `plain` is an all-reduce that the reader could take for a better form of it.
    """
    names = [f"plain {x.name}" if x is plain else x.name for x in configs]
    if len(names) > MAX_NAMES:
        names[MAX_NAMES - 1 :] = [f"{len(names) - MAX_NAMES + 1} more"]
    return join_names(names)


def list_causes(column: Column) -> list[str]:
    """Return a clause for each cause of losing; the first is that of the rival."""
    verdict = column.verdict
    if verdict.result.basis is Basis.SIMULATED_SEEDS:  # one run may have another order
        return []
    leader, rival = verdict.result.leader, verdict.result.put_faster_first().baseline
    defeats: dict[str, list[tuple[ConfigSummary, Cause]]] = {}
    slower = [x for x in verdict.behind if x is not rival]
    slower.sort(key=median_seconds, reverse=True)
    for loser in filter(None, (rival, *slower)):
        if leader and (cause := find_cause(leader, loser)):
            template = for_answer(cause, loser).template
            defeats.setdefault(template, []).append((loser, cause))
    clauses = []
    has_forms = sum(row.trial.is_all_reduce for row in verdict.rows) > 1
    plain = find_plain(column) if has_forms else None
    for template, members in defeats.items():
        losers, causes = zip(*members, strict=True)
        amounts = format_span([cause.amount for cause in causes], causes[0].style)
        names = join_algorithms(losers, plain)
        clauses.append(f"{names} {template.format(amounts)}")
    return clauses


def describe_gpu_paths(column: Column) -> str:
    """Return each row's path between GPUs, and why it was staged between nodes."""
    rows = []
    reasons: set[str] = set()
    for config in column.verdict.rows:
        runs = config.group.runs
        rows.append(RowPath(config.name, find_shared_path(runs), find_staging(config)))
        reasons.update(map(explain_staging, runs))
    if not (paths := format_paths(rows)):
        return ""
    text = f"{capitalize(paths)}."
    if reason := join_names(sorted(filter(None, reasons))):
        text += f" Vectors are staged between nodes because {printable(reason)}."
    return text


def describe_seeds(columns: Sequence[Column]) -> str:
    """Return why estimates are withheld, and the confirmations that no line shows."""
    has_estimate = any(x.verdict.result.basis is Basis.SIMULATED_SEEDS for x in columns)
    withheld: dict[str, list[Column]] = {}
    sentences = []
    for column in columns:
        verdict, condition = column.verdict, name_conditions([column], columns)
        # Beside other estimates, a lead of all-reduce leaves its reason to the details.
        is_minor = has_estimate and (verdict.result.speedup or 1.0) < 1.0
        # A workload never has simulated seeds.
        is_minor = is_minor or bool(column.trial.factors.get("problem.workload"))
        if isinstance(verdict.estimate, WithheldEstimate) and not is_minor:
            withheld.setdefault(verdict.estimate.reason, []).append(column)
        if (confirmation := verdict.overtaken) and (earlier := confirmation.result):
            sentences.append(
                f"On {earlier.seeds} new seeds, {confirmation.leader.name} was"
                f" {format_number(earlier.speedup)} times as fast as"
                f" {confirmation.baseline.name}{condition}; this is statistically"
                " significant."
            )
    for reason, affected in withheld.items():
        condition = name_conditions(affected, columns)
        sentences.append(
            f"Simulated seeds give no speedup{condition}, because {reason}."
        )
    return " ".join(sentences)


def describe_forms(rows: Sequence[ConfigSummary]) -> str:
    """Return how some rows of a column ran, as far as their names do not say it."""
    forms = []
    for config in rows:
        trial, details = config.trial, []
        dtype = communication.sixteen_bit_dtype(trial.settings)
        if dtype and dtype not in config.name:
            details.append("16 bits")
        if labels.ACCUMULATION_KEY in trial.settings and trial.accumulation > 1:
            details.append(f"{trial.accumulation} batches per step")
        is_form = trial.facts and trial.facts.form_of
        name = name_kind(trial.algorithm) if is_form else config.name
        if details or name not in config.name:
            forms.append(f"{name} ({', '.join(details)})" if details else name)
    return join_names(forms) if forms else ""


def describe_scaling(columns: Sequence[Column]) -> str:
    """Return one sentence on the gains from more nodes, and on any loss from them."""
    columns = [column for column in columns if not column.verdict.is_unraced]
    clauses = [_describe_gains(columns), _describe_negative_scaling(columns)]
    text = "; ".join(filter(None, clauses))
    return f"{capitalize(text)}." if text else ""


def _describe_gains(columns: Sequence[Column]) -> str:
    """Return the speedups from the smallest to the largest size of one condition."""
    sizes = [column for column in columns if column.condition == columns[0].condition]
    small, large = sizes[0], sizes[-1]
    if small.size == large.size:
        return ""
    before = {x.name: median_seconds(x) for x in small.verdict.rows if x.can_win}
    baseline_gains, rival_gains = [], {}
    for config in large.verdict.rows:
        small_seconds, seconds = before.get(config.name, inf), median_seconds(config)
        if not (0 < small_seconds < inf and 0 < seconds < inf):
            continue
        gain = small_seconds / seconds
        if config.trial.is_all_reduce:
            baseline_gains.append(gain)
        else:
            rival_gains[config.name] = gain

    sides = []
    if baseline_gains:
        sides.append(("all-reduce", baseline_gains))
    if len(rival_gains) == 1:
        sides.append((next(iter(rival_gains)), [*rival_gains.values()]))
    elif rival_gains:
        subject = "the others" if sides else "the algorithms"
        sides.append((subject, [*rival_gains.values()]))
    if not sides:
        return ""

    condition = "" if large.condition in ("", NO_SLOWDOWN) else f" with {large.phrase}"
    text = f"from {small.size} to {large.size} {large.unit}s{condition}"
    for index, (subject, gains) in enumerate(sides):
        verb = "" if index else " sped up"
        text += f", {subject}{verb} {format_span(gains, '{:.1f}'.format)}{TIMES}"
    return text


def _describe_negative_scaling(columns: Sequence[Column]) -> str:
    """Return the worst case in which fewer nodes beat every row on more nodes."""
    worst, clause = 1 + TOLERANCE, ""
    trusted = [column for column in columns if not column.verdict.doubts]
    for small, large in combinations(trusted, 2):  # a condition's sizes ascend
        rows = small.verdict.fastest, large.verdict.fastest
        before, after = (median_seconds(row) if row else None for row in rows)
        if small.condition != large.condition or small.size == large.size:
            continue
        if before and after and after / before > worst:
            worst = after / before
            condition = f" with {large.phrase}" if large.condition else ""
            clause = (
                f"more {large.unit}s are slower{condition}: at best"
                f" {format_duration(after)} on {large.size}, against"
                f" {format_duration(before)} on {small.size}"
            )
    return clause


def describe_stand_in(columns: Sequence[Column]) -> str:
    """Return how far the samples of the digits hold for another model."""
    trials = [row.trial for column in columns for row in column.verdict.rows]
    sentences = [stand_in.describe_dilution([x.factors for x in trials])]
    within = []
    for column in columns:
        result, factor = column.verdict.result, stand_in.SAMPLE_FACTOR
        is_small = result.leader and 1 / factor < (result.speedup or inf) < factor
        if is_small and stand_in.represents_model(column.trial):
            within.append(column)
    if within:
        sentences.append(
            f"The speedup{name_conditions(within, columns)} is within the factor of"
            f" {factor} by which your model may differ from the digits."
        )
    return " ".join(filter(None, sentences))
