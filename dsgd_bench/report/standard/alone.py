"""The rival that needs no network: one node alone, or one rank of a single node."""

from collections.abc import Mapping, Sequence

from dsgd_bench.analysis.standard.hours.batch_curve import BatchCurve
from dsgd_bench.analysis.standard.hours.step_model import StepModel
from dsgd_bench.config.standard.benchmark_forms import BASELINE, AlgorithmForm
from dsgd_bench.report.standard.candidates import FormCurve, find_trial
from dsgd_bench.report.standard.grid import ResultGrid
from dsgd_bench.report.standard.rows import UNDISTURBED, JobSize, Situation
from dsgd_bench.spec.trial import SlowdownSpec

MEASURED, DERIVED = "from allreduce's trials", "derived from the gradient time"


def list_alone(
    grid: ResultGrid,
    situation: Situation,
    candidates: Mapping[Situation, Sequence[FormCurve]],
) -> list[FormCurve]:
    """Return the forms of one node, or of one rank if no job has several nodes.

    It avoids a slowdown of particular ranks. Without trials of its own, it is an
    all-reduce with the gradient and the update of the larger job.
    """
    size, has_network = situation.size, any(x.nodes > 1 for x in grid.sizes)
    single = JobSize(1, size.ranks_per_node if has_network else 1)
    if size.ranks <= single.ranks or not candidates[situation]:
        return []
    row, settings = (
        "one node" if has_network else "one rank",
        find_trial(grid, situation).factors,
    )
    is_avoidable = settings["slowdown.kind"] == "none" or settings["slowdown.ranks"]
    condition = UNDISTURBED if is_avoidable else situation.condition
    if measured := [
        candidate._replace(form=AlgorithmForm(row, MEASURED, ""))
        for candidate in candidates.get(Situation(condition, single), ())
        if candidate.form.row == BASELINE
    ]:
        return measured
    larger = candidates.get(Situation(condition, size)) or candidates[situation]
    like = min(
        larger,
        key=lambda x: (
            x.curve.model.ranks_per_worker,
            x.form.row != BASELINE,
            not x.measured,
        ),
    ).curve
    transfer = _time_local_all_reduce(grid, situation, single.ranks)
    model = StepModel(single.ranks, like.model.gradient, like.model.update, transfer)
    slowdown = SlowdownSpec() if is_avoidable else like.slowdown
    curve = BatchCurve(model, slowdown, settings["problem.batch"])
    return [FormCurve(AlgorithmForm(row, DERIVED, ""), curve)]


def _time_local_all_reduce(grid: ResultGrid, situation: Situation, ranks: int) -> float:
    """Return the seconds for which the ranks of one node exchange their gradients.

    A simulation has their bandwidth. On MPI, a worker per node measures that time.
    """
    settings = find_trial(grid, situation).factors
    bandwidth = settings.get("network.intra_node.bandwidth")
    if bandwidth and (bits := 8 * settings["network.wire_bytes"]):
        return float(2 * (1 - 1 / ranks) * bits / bandwidth)
    for entry in grid.entries.get(Situation(UNDISTURBED, situation.size), ()):
        if entry.config and entry.rate and entry.ranks_per_worker == ranks:
            share = entry.config.group.shares.get("group", 0.0)
            return share * entry.global_batch / entry.rate
    return 0.0
