"""The notes and warnings that commands print about a study before it runs."""

import shlex
import sys
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from dsgd_bench.cli import study_options
from dsgd_bench.errors import LaunchError
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import join_names
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.request import BENCHMARK_KEYS

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import Study
    from dsgd_bench.study.plan import TrialCost
    from dsgd_bench.study.resolution import Resolution


def print_study_notes(resolution: "Resolution") -> None:
    """Warn of short budgets, and print what was assumed in reading data and options."""
    from dsgd_bench.study import plan

    for message in short_budget_warnings(resolution.costs):
        printing.print_stderr(f"warning: {message}")
    study = resolution.study
    for note in (*plan.data_assumptions(study), *describe_options(study)):
        printing.print_stderr(f"dsgd-bench: {note}")
    if resolution.request.command == "run" and not resolution.request.trials:
        _advise_simulation(resolution)


def _advise_simulation(resolution: "Resolution") -> None:
    """Print how to get the job's links, if a job of several nodes runs on one host."""
    from dsgd_bench.config.overrides import offered_cluster
    from dsgd_bench.plugins import loader
    from dsgd_bench.study import allocation

    study, site = resolution.study, resolution.site
    largest = max(study.trials, key=lambda trial: trial.mpi_ranks)
    offered = offered_cluster.find_for(largest)
    if not offered or offered.job.nodes == 1:
        return
    nodes = len(set(site.rank_nodes)) or len(allocation.batch_allocation(site.machine))
    if max(nodes, allocation.count_planned_nodes(largest, site.machine)) <= 1:
        workload = loader.reference_to(largest.problem.settings["workload"])
        command = ["dsgd-bench", "simulate", str(resolution.request.study)]
        printing.print_stderr(
            f"dsgd-bench: your job has {offered.job.nodes} nodes, but this run "
            "measures one host. To simulate the job's nodes and links: "
            + shlex.join([*command, "--workload", workload])
        )


def describe_options(study: "Study") -> Iterator[str]:
    """Yield what was left out, and how options that are easy to mistype were read."""
    from dsgd_bench.cli import applied_rates
    from dsgd_bench.config.cells import node_forms, requests

    if study.omissions:
        yield requests.describe(study.omissions)
    yield from node_forms.explain_absence(study)
    yield from applied_rates.describe(study)
    yield from _describe_sweeps(study)


def _describe_sweeps(study: "Study") -> Iterator[str]:
    """Yield a benchmark's swept options, since "8,192" may be meant as one number."""
    if "benchmark" not in study.tables:
        return
    flags = list(study_options.OPTIONS)
    has_frozen = "total_parameters" in study.tables["benchmark"]
    flags.remove("--parameters" if has_frozen else "--trainable-parameters")
    for flag in flags:
        section, _, key = BENCHMARK_KEYS[flag].partition(".")
        table = study.tables.get(section)
        values = table.get(key) if isinstance(table, dict) else None
        if isinstance(values, list) and len(values) > 1:
            unit = " s" if key == "seconds" else ""
            listed = join_names([f"{value}{unit}" for value in values])
            yield f"{flag} is a sweep over {listed}, with one answer for each"


def short_budget_warnings(costs: "Sequence[TrialCost]") -> list[str]:
    """Return warnings about trials that cannot show what they are meant to."""
    from dsgd_bench.analysis.mechanism import budget_warning
    from dsgd_bench.cli.failure_advice import rate_warning
    from dsgd_bench.config.naming import label

    # The plan has yet to choose the budget of a candidate.
    fixed = [cost for cost in costs if not cost.trial.cell.role]
    messages = [
        budget_warning(c.trial, label(c.trial.algorithm), c.max_steps, c.samples)
        for c in fixed
        if not c.trial.is_lengthened
    ]
    messages += (rate_warning(cost.trial, cost.samples) for cost in fixed)
    return list(dict.fromkeys(filter(None, [*messages, *_describe_uncovered(costs)])))


def _describe_uncovered(costs: "Sequence[TrialCost]") -> Iterator[str]:
    """Yield the algorithms of a benchmark for which no time can be predicted."""
    from dsgd_bench.algorithms import ALGORITHMS
    from dsgd_bench.trial.standard.markers.coverage import explain_exclusion
    from dsgd_bench.trial.standard.markers.layout import MIN_DIMENSION

    names: dict[str, set[str]] = {}
    for cost in costs:
        trial = cost.trial
        dimension = cost.model_bytes // (8 if trial.problem.dtype == "float64" else 4)
        if trial.problem.kind == "message":  # a simulation has its own vector
            dimension = trial.problem.settings["dimension"]
        if trial.marks_gradients and dimension < MIN_DIMENSION:
            yield (
                f"no algorithm will be ranked, because the model has only {dimension} "
                f"parameters: use one with at least {MIN_DIMENSION:,}"
            )
        elif trial.marks_gradients and (reason := explain_exclusion(trial, dimension)):
            algorithm = ALGORITHMS[trial.algorithm.kind]
            names.setdefault(reason, set()).add(
                algorithm.declared_name or algorithm.name
            )
    for reason, found in names.items():
        subject = (
            f"each of {', '.join(sorted(found))}" if len(found) > 1 else min(found)
        )
        yield f"{subject} will get a throughput, but no hours and no rank: {reason}"


def warn_about_mpi_bugs(study: "Study", machine: Machine, nodes: int = 1) -> None:
    """Warn about known bugs of the installed MPI library that the study may hit."""
    from dsgd_bench.host import mpi_bugs
    from dsgd_bench.study.ranks import launch

    ranks = max(trial.mpi_ranks for trial in study.trials)
    settings = {tuple(trial.env.items()): trial.env for trial in study.trials}
    try:
        environments = [
            launch.launcher_environment(ranks, machine.with_env(env), sys.executable)
            for env in settings.values()
        ]
    except LaunchError:
        return  # planning must work without an MPI library
    messages = [
        message
        for variables in environments
        for message in mpi_bugs.bugs_of_planned_job(ranks, nodes, variables)
    ]
    for message in dict.fromkeys(messages):
        printing.print_stderr(f"dsgd-bench: known bug: {message}")
