"""The table of plans: their nodes, batches, times and prices."""

from collections.abc import Container, Iterator, Sequence

from dsgd_bench.report.tables import renderers
from dsgd_bench.report.tables.numbers import MISSING, format_duration, format_number
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, drop_columns
from dsgd_bench.spec.model_size import format_count
from dsgd_bench.tools.recommender.prediction.candidates import (
    CORE_ALGORITHMS,
    CORE_ROWS,
)
from dsgd_bench.tools.recommender.prediction.contenders import undecided
from dsgd_bench.tools.recommender.prediction.formats import (
    AT_LEAST,
    AT_MOST,
    format_hours,
    format_interval,
    format_ratio,
)
from dsgd_bench.tools.recommender.prediction.prediction import Prediction
from dsgd_bench.tools.recommender.prediction.predictor import Forecast
from dsgd_bench.tools.sample_factors.factor import Unknown

MAX_RANKED_ROWS = 2
"""Rows of the short table, besides the baselines and the core algorithms."""

DETAILS = ("step", "tokens/s", "GB/GPU", "break-even k")
"""Columns that only the full table has."""

OPTIONAL_COLUMNS = ("source of k", "k", "batch")
"""Columns that the short table gives up, in this order, to fit a narrow terminal."""


def short_table(forecast: Forecast) -> str:
    """Return the table of the baselines, the best plans and the core algorithms."""
    rows = [each for each in forecast.ranked if forecast.gain(each) > 1]
    rows = [*rows[:MAX_RANKED_ROWS], *undecided(forecast)]
    for each in forecast.predictions:
        missing = {*CORE_ALGORITHMS} - {CORE_ROWS.get(row.kind) for row in rows}
        if CORE_ROWS.get(each.kind) in missing or forecast.conditions.settings:
            rows.append(each)
    table, width = _build_table(forecast, rows), renderers.terminal_width()
    for count in range(len(OPTIONAL_COLUMNS) + 1):
        dropped = *DETAILS, *OPTIONAL_COLUMNS[:count]
        text = renderers.render_text(drop_columns(table, dropped), width)
        if "\n\n" not in text:
            break
    names = forecast.rejected if forecast.conditions.settings else CORE_ALGORITHMS
    return "\n".join([text, *_describe_rejected(forecast, names)])


def full_table(forecast: Forecast) -> str:
    """Return the table of all plans, followed by the algorithms that cannot run."""
    table = _build_table(forecast, forecast.predictions, with_evidence=True)
    text = renderers.render_text(table, renderers.terminal_width())
    return "\n".join([text, *_describe_rejected(forecast, forecast.rejected)])


def _describe_rejected(forecast: Forecast, shown: Container[str]) -> Iterator[str]:
    rejected = {name: why for name, why in forecast.rejected.items() if name in shown}
    for reason in dict.fromkeys(rejected.values()):
        names = "; ".join(name for name in rejected if rejected[name] == reason)
        yield f"Cannot run: {names} ({reason})."


def _build_table(
    forecast: Forecast, plans: Sequence[Prediction], *, with_evidence: bool = False
) -> ReportTable:
    """Return a table with the baselines, in the order of time; unranked plans last."""
    distinct = [each for each in forecast.predictions if each in plans]
    ordered = sorted(
        (forecast.baseline, *forecast.other_baselines, *distinct),
        key=lambda each: (-forecast.gain(each), each.pace()),
    )
    rows = [_cells(forecast, each, with_evidence=with_evidence) for each in ordered]
    first, *numbers, last = (h for h in rows[0] if any(r[h] != MISSING for r in rows))
    columns = (
        ReportColumn(first, "", str, left=True),
        *(ReportColumn(header, "", str) for header in numbers),
        ReportColumn(last, "", str, left=True, wide=True),
    )
    cells = tuple(tuple(row[h] for h in (first, *numbers, last)) for row in rows)
    return ReportTable(columns, cells)


def _cells(
    forecast: Forecast, each: Prediction, *, with_evidence: bool
) -> dict[str, str]:
    cluster, plan, step = forecast.cluster, each.plan, each.state.step_seconds
    factor, speedup, seconds = each.factor, forecast.speedup(each), each.seconds
    if isinstance(factor, Unknown):
        k, source, evidence = MISSING, "unknown", factor.reason
    else:
        k, source, evidence = format_interval(factor), factor.source, factor.description

    def count(tokens: float) -> str:
        return format_count(tokens, 3) if cluster.length.tokens else MISSING

    at_most, at_least = (AT_MOST, AT_LEAST) if each.is_bound else ("", "")
    return {
        "algorithm": each.name,
        f"{cluster.unit_name}s": str(plan.layout.ranks // cluster.unit),
        "batch": count(plan.global_batch),
        "time": at_most + format_duration(seconds.value) if seconds else MISSING,
        "GPU-h": at_most + format_hours(each.gpu_hours) if each.gpu_hours else MISSING,
        "speedup": at_least + format_interval(speedup) if speedup else "not ranked",
        "step": f"{format_number(step)} s",
        "tokens/s": count(plan.global_batch / step),
        "GB/GPU": format_number(plan.memory_bytes / 1e9),
        "break-even k": format_ratio(each.break_even(forecast.baseline)),
        "k": k,
        "source of k": f"{source}: {evidence}" if with_evidence else str(source),
    }
