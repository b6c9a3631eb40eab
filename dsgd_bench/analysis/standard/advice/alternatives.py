"""Options that follow from the measured ones: fewer nodes, and 16-bit messages."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from dsgd_bench.analysis.standard.advice.deployment import Deployment, Scope
from dsgd_bench.analysis.standard.advice.grid import ResultGrid
from dsgd_bench.analysis.standard.advice.options import Option
from dsgd_bench.analysis.standard.advice.rows import UNDISTURBED, JobSize, Situation
from dsgd_bench.analysis.standard.hours.batch_curve import BatchCurve
from dsgd_bench.analysis.standard.hours.step_model import StepModel
from dsgd_bench.config.standard.benchmark_forms import BASELINE, AlgorithmForm
from dsgd_bench.spec.trial import SlowdownSpec

MEASURED, DERIVED = "from allreduce's trials", "derived from the gradient time"

Options = Mapping[Situation, Sequence[Option]]


def use_one_node(
    grid: ResultGrid, situation: Situation, forms: Options
) -> Iterator[Option]:
    """Yield all-reduce on one node, or on one rank if no job has several nodes.

    It avoids a slowdown of particular ranks. Without trials of its own, it has the
    gradient and the update of the larger job.
    """
    size = situation.size
    has_network = any(other.nodes > 1 for other in grid.sizes)
    single = JobSize(1, size.ranks_per_node if has_network else 1)
    if size.ranks <= single.ranks or not forms[situation]:
        return
    row = "one node" if has_network else "one rank"
    deployment = Deployment(Scope.ONE_NODE, single)
    settings = grid.find_trial(situation).factors
    is_avoidable = settings["slowdown.kind"] == "none" or settings["slowdown.ranks"]
    condition = UNDISTURBED if is_avoidable else situation.condition

    if measured := select_baseline(forms.get(Situation(condition, single), ())):
        for option in measured:
            form = option.form._replace(row=row, name=MEASURED)
            yield Option(form, option.curve, option.measured, deployment)
        return

    def dissimilarity(option: Option) -> tuple[int, bool, bool]:
        ranks = option.curve.model.ranks_per_worker
        return ranks, option.form.row != BASELINE, not option.measured

    larger = forms.get(Situation(condition, size)) or forms[situation]
    like = min(larger, key=dissimilarity).curve
    transfer = _time_local_all_reduce(grid, situation, single.ranks)
    model = StepModel(single.ranks, like.model.gradient, like.model.update, transfer)
    slowdown = SlowdownSpec() if is_avoidable else like.slowdown
    curve = BatchCurve(model, slowdown, settings["problem.batch"])
    yield Option(AlgorithmForm(row, DERIVED, BASELINE), curve, (), deployment)


def leave_out_straggler(
    grid: ResultGrid, situation: Situation, forms: Options
) -> Iterator[Option]:
    """Yield all-reduce without the slow node, unless only one node or rank remains.

    It is derived from the undisturbed all-reduce, with the same time per step. A
    smaller all-reduce is no slower, so this never overrates it.
    """
    size = situation.size
    unit, lost = ("node", size.ranks_per_node) if size.nodes > 1 else ("rank", 1)
    ranks = size.ranks - lost
    slowed = grid.find_trial(situation).factors["slowdown.ranks"]
    if len(slowed) != 1 or ranks <= lost or not select_baseline(forms[situation]):
        return
    for option in select_baseline(forms.get(Situation(UNDISTURBED, size), ())):
        workers = ranks // option.curve.model.ranks_per_worker
        yield option.derive(
            option.form._replace(name=f"without the slow {unit}, derived"),
            option.curve.with_costs(workers=workers),
            Deployment(Scope.WITHOUT_STRAGGLER),
        )


def use_fewer_nodes(options: Iterable[Option], size: JobSize) -> Iterator[Option]:
    """Yield the options of a smaller job as alternatives to a larger one."""
    for option in options:
        if option.deployment.scope is not Scope.ONE_NODE:
            deployment = option.deployment._replace(scope=Scope.FEWER_NODES, size=size)
            yield replace(option, deployment=deployment)


def send_sixteen_bits(options: Iterable[Option]) -> Iterator[Option]:
    """Yield the options that support 16-bit messages, with half their transfer."""
    for option in select_baseline(options):
        curve = option.curve.with_costs(transfer=option.curve.model.transfer / 2)
        deployment = option.deployment._replace(message_bits=16)
        yield option.derive(option.form, curve, deployment)


def select_baseline(options: Iterable[Option]) -> list[Option]:
    """Return the options of all-reduce."""
    return [option for option in options if option.form.row == BASELINE]


def _time_local_all_reduce(grid: ResultGrid, situation: Situation, ranks: int) -> float:
    """Return the seconds for which the ranks of one node exchange their gradients.

    A simulation has their bandwidth. On MPI, a worker per node measures that time.
    """
    settings = grid.find_trial(situation).factors
    bandwidth = settings.get("network.intra_node.bandwidth")
    if bandwidth and (bits := 8 * settings["network.wire_bytes"]):
        return float(2 * (1 - 1 / ranks) * bits / bandwidth)
    for entry in grid.entries.get(Situation(UNDISTURBED, situation.size), ()):
        if entry.config and entry.rate and entry.ranks_per_worker == ranks:
            share = entry.config.group.shares.get("group", 0.0)
            return share * entry.global_batch / entry.rate
    return 0.0
