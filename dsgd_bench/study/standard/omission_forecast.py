"""Warnings, before a job is queued, of the forms that a benchmark will omit."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from dsgd_bench.config.standard.benchmark_forms import form_of
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.memory import format_gib
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import plan
from dsgd_bench.trial.standard import omission
from dsgd_bench.trial.standard.scaled_limits import scale_limits

REMEDIES = {
    omission.TRAFFIC: "use fewer ranks per node, such as one per GPU or per socket",
    omission.MEMORY: "use fewer ranks per node, or request more in slurm.options",
}


def forecast_omissions(
    trials: Sequence[Trial], machine: Machine, node_bytes: int | None
) -> Iterator[str]:
    """Yield a warning for each size of job and each cause of omissions.

    The ranks decide by the links that they measure. This forecast uses the machine
    file's ``links.bandwidth``, and the `node_bytes` that the batch system will give.
    """
    by_size = defaultdict(list)
    for trial in trials:
        if trial.may_be_omitted and not trial.repeat:
            by_size[trial.planned_nodes, trial.mpi_ranks].append(trial)
    for (nodes, _), members in sorted(by_size.items()):
        causes = {_name(x): _find_cause(x, machine, node_bytes) for x in members}
        running = {row for (row, _), cause in causes.items() if not cause}
        gbit = machine.links.bandwidth / 1e9
        limits = {
            omission.TRAFFIC: f"share a link of {gbit:g} Gbit/s",
            omission.MEMORY: f"get {format_gib(node_bytes or 0)}",
        }
        for cause, limit in limits.items():
            if names := sorted(x for x, each in causes.items() if each == cause):
                lost = list(dict.fromkeys(x for x, _ in names if x not in running))
                effect = (
                    f"the answer will lack {', '.join(lost)}"
                    if lost
                    else "another form will run in each row, but it may be weaker"
                )
                yield (
                    f"on {pluralize(nodes, 'node')}, where "
                    f"{members[0].ranks_per_node} ranks per node {limit}, "
                    f"{', '.join(title for _, title in names)} will be omitted for "
                    f"{cause}, so {effect}: {REMEDIES[cause]}"
                )


def _name(trial: Trial) -> tuple[str, str]:
    """Return the row of a trial, and the title of its form."""
    if (form := form_of(trial)) is None:
        return trial.algorithm.kind, trial.algorithm.kind
    return form.row, (form.per_node() if trial.ranks_per_worker > 1 else form).title


def _find_cause(trial: Trial, machine: Machine, node_bytes: int | None) -> str:
    model_bytes, ranks = plan.model_bytes(trial), trial.ranks_per_node or 1
    if node_bytes and omission.memory_needed(trial, model_bytes, ranks) > node_bytes:
        return omission.MEMORY
    nodes, rate = trial.planned_nodes, machine.links.bandwidth / ranks
    trial = scale_limits(trial, model_bytes)
    if nodes > 1 and rate and rate < omission.needed_rate(trial, model_bytes, nodes):
        return omission.TRAFFIC
    return ""
