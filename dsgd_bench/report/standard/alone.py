"""The rival that needs no network: one node alone, or one rank of a single node."""

from dataclasses import replace

from dsgd_bench.analysis.hours.prediction import compute_hours, predict_exact_factor
from dsgd_bench.analysis.hours.targets import Target
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.config.benchmark_forms import BASELINE, AlgorithmForm
from dsgd_bench.report.standard.grid import CostRange, GridEntry, ResultGrid
from dsgd_bench.report.standard.rows import UNDISTURBED, JobSize, Situation

MEASURED, DERIVED = "from allreduce's trials", "derived from the gradient time"


def assess_alone(
    grid: ResultGrid, situation: Situation, target: Target
) -> GridEntry | None:
    """Return the entry of one node, or of one rank if no job has several nodes.

    It avoids a slowdown of particular ranks. Its form says whether it was measured.
    Return None if the situation's job is no larger.
    """
    size, has_network = situation.size, any(each.nodes > 1 for each in grid.sizes)
    single = JobSize(1, size.ranks_per_node if has_network else 1)
    runs = [run for entry in grid.entries[situation] for run in entry.runs]
    if size.ranks <= single.ranks or not runs or not grid.rank_throughput(size):
        return None
    row, settings = "one node" if has_network else "one rank", runs[0].trial.factors
    is_avoidable = settings["slowdown.kind"] == "none" or settings["slowdown.ranks"]
    condition = UNDISTURBED if is_avoidable else situation.condition
    measured = grid.cells(Situation(condition, single)).get(BASELINE)
    if measured and measured.is_ranked:
        return replace(measured, form=AlgorithmForm(row, MEASURED, ""))
    rate = single.ranks * grid.rank_throughput(size)
    if not is_avoidable:
        rate /= _measure_stretch(grid, condition)
    factor = predict_exact_factor(target, single.ranks, settings["problem.batch"])
    cost = CostRange(*compute_hours(target, factor, rate))
    return GridEntry(AlgorithmForm(row, DERIVED, ""), rate, factor=factor, cost=cost)


def _measure_stretch(grid: ResultGrid, condition: str) -> float:
    """Return the factor by which a condition lengthens the mean gradient time."""
    runs: list[RunMetrics] = [
        run
        for situation, entries in grid.entries.items()
        if situation.condition == condition
        for entry in entries
        for run in entry.runs
    ]
    compute, injected = (
        sum(run.times.seconds.get(span, 0.0) for run in runs)
        for span in ("compute", "injected")
    )
    return 1.0 + injected / compute if compute else 1.0
