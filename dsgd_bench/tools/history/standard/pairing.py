"""Pairing of a benchmark's results between machines of different shapes.

Results are paired by node count, even if the machines chose different forms of an
algorithm. If no node count is common to both, a job with a slow node is paired with a
smaller job of the second side, such as a rerun without that node.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from dsgd_bench.analysis.diagnosis.detection import group_by_size
from dsgd_bench.analysis.labels import ENV_PREFIX
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.config.own_arguments import TextNumbers
from dsgd_bench.config.standard import own_model
from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.history.run_set import RunSet
from dsgd_bench.tools.standard.diagnosis import diagnose_benchmark


def version_of(run: RunMetrics) -> int:
    """Return the version of a run's benchmark; 0 if it belongs to none."""
    return int(run.trial.factors.get("benchmark.version", 0))


def align(
    before: RunSet, after: RunSet, is_chosen: Callable[[RunMetrics], bool]
) -> tuple[RunSet, RunSet]:
    """Return two sets of runs in which the chosen trials match by their nodes.

    A job with faulty hosts also matches a smaller, later job that may leave them out.

    Raises
    ------
    ConfigError
        If both have a benchmark's results, but none of the same definition or number
        of nodes.
    """
    earlier, later = (
        {*map(version_of, run_set.runs)} - {0} for run_set in (before, after)
    )
    if earlier and later and earlier.isdisjoint(later):
        oldest = min(earlier | later)
        raise ConfigError(
            f"{before.name} (version {max(earlier)} of the benchmark) and {after.name} "
            f"(version {max(later)}) are not comparable, because the versions measure "
            "different things: run the study standard on both machines, or "
            f"standard-{oldest} to compare with version {oldest}"
        )

    old_definitions, new_definitions = (
        set(filter(None, map(describe_definition, run_set.runs)))
        for run_set in (before, after)
    )
    if old_definitions and new_definitions and not old_definitions & new_definitions:
        raise ConfigError(
            f"{before.name} ({' and '.join(sorted(old_definitions))}) and {after.name} "
            f"({' and '.join(sorted(new_definitions))}) are not comparable: run the "
            "benchmark with the same size and settings on both machines"
        )

    old_nodes, new_nodes = (
        sorted({run.trial.nodes for run in run_set.runs if describe_definition(run)})
        for run_set in (before, after)
    )
    is_disjoint = bool(old_nodes and new_nodes) and not {*old_nodes} & {*new_nodes}
    partners = {}
    if is_disjoint and _may_exclude_hosts(before, old_nodes[-1], new_nodes[-1]):
        partners[new_nodes[-1]] = old_nodes[-1]
    elif is_disjoint:
        raise ConfigError(
            f"{before.name} (nodes: {', '.join(map(str, old_nodes))}) and {after.name} "
            f"(nodes: {', '.join(map(str, new_nodes))}) have no node count in common: "
            "run the benchmark on the same number of nodes"
        )

    by_nodes = all(
        _has_one_shape([*filter(is_chosen, run_set.runs)])
        for run_set in (before, after)
    )

    def rekey(run_set: RunSet) -> RunSet:
        runs = []
        for run in run_set.runs:
            nodes = partners.get(run.trial.nodes)
            runs.append(
                rekeyed(run, by_nodes=by_nodes, nodes=nodes) if is_chosen(run) else run
            )
        return replace(run_set, runs=tuple(runs))

    return rekey(before), rekey(after)


def _may_exclude_hosts(run_set: RunSet, nodes: int, remaining: int) -> bool:
    """Return whether the job on `nodes` has a fault that a smaller job could avoid."""
    job = [x for x in run_set.runs if version_of(x) and x.trial.nodes == nodes]
    return remaining < nodes and any(
        diagnose_benchmark(same_size).findings
        for same_size in group_by_size(job).values()
    )


def describe_definition(run: RunMetrics) -> str:
    """Return what comparable results share; empty if a run is not a benchmark's."""
    settings = run.trial.factors
    if "benchmark.version" not in settings:
        return ""
    # A results folder must match an archive, which has only the numbers of its texts.
    texts, changes = TextNumbers(is_stable=True), own_model.resolve_sweeps(settings)
    return ", ".join(
        [
            f"version {settings['benchmark.version']}",
            f"size {settings['benchmark.size']}",
            f"{settings['benchmark.gradients']} gradients",
            *(texts.publish(settings, "benchmark.modified", x) for x in changes),
        ]
    )


def setup_of(run: RunMetrics) -> tuple[object, ...]:
    """Return what the runs of one answer share, besides their definition."""
    settings = run.trial.factors
    network = settings.get("network.name")
    return run.fabric, settings["compute.device"], network, *_swept_variables(run)


def _swept_variables(run: RunMetrics) -> list[tuple[str, object]]:
    return sorted(x for x in run.trial.factors.items() if x[0].startswith(ENV_PREFIX))


def _shape(run: RunMetrics) -> tuple[object, ...]:
    settings = run.trial.factors
    return run.trial.ranks, settings["compute.device"], settings.get("network.name")


def _has_one_shape(runs: Sequence[RunMetrics]) -> bool:
    """Return whether the nodes determine the ranks and the device of each run."""
    sizes = {(describe_definition(r), r.trial.nodes, _shape(r)) for r in runs}
    return len(sizes) == len({size[:2] for size in sizes})


def place_of(run: RunMetrics) -> tuple[str, str]:
    """Return what a `rekeyed` run shares with those of other algorithms."""
    return run.trial.config_id.partition("\n")[0], run.fabric


def rekeyed(run: RunMetrics, *, by_nodes: bool, nodes: int | None = None) -> RunMetrics:
    """Return a run whose configuration id is its place and, in a second line, form.

    The place has the run's own number of nodes, unless `nodes` is given.
    """
    definition = describe_definition(run)
    trial, settings = run.trial, run.trial.factors
    env = _swept_variables(run)
    nodes = nodes or trial.nodes
    size = (nodes,) if by_nodes else (nodes, *_shape(run))
    form = trial.label, trial.ranks_per_worker > 1
    place = definition, trial.slowdown, trial.accumulation, size, env
    key = f"{place!r}\n{form!r}"
    factors = {name: value for name, value in settings.items() if name != "links"}
    return replace(run, trial=replace(trial, config_id=key, factors=factors))
