"""Loading and validation of the study and machine file named on the command line."""

import argparse
import sys
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from dsgd_bench.cli import benchmark_options, node_options, size_option
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.errors import ConfigError, LaunchError
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import join_names
from dsgd_bench.spec.machine import Machine

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import Study
    from dsgd_bench.study.plan import TrialCost
    from dsgd_bench.study.preparation import Site


def read_study_and_machine(
    arguments: argparse.Namespace,
    node_sizes: Sequence[int] = (),
    *,
    warn: bool = False,
    fit_job: bool = False,
) -> tuple["Study", Machine]:
    """Read and validate the study and the machine file.

    Inside an MPI job, `node_sizes` is the number of ranks on each of its nodes. With
    `warn`, the `short_budget_warnings` are printed. With `fit_job`, sizes that exceed
    the enclosing job are skipped.

    Raises
    ------
    ConfigError
        If either is invalid.
    """
    from dsgd_bench import config
    from dsgd_bench.config import env_sweep
    from dsgd_bench.study import plan, preparation

    machine = read_machine(arguments)
    study = _load_study(arguments, (), node_sizes)
    study = _prepare_study(study, arguments, fit_job=fit_job)
    study = env_sweep.expand(study, machine)
    if getattr(arguments, "trials", None):
        study = config.select_listed(study, arguments.trials)
    if getattr(arguments, "ranks", None):
        study = config.select_ranks(study, arguments.ranks)
    costs = plan.check(study, machine)
    if warn:
        warn_about_short_budgets(costs)
    if warn or arguments.rank_nodes:  # every rank takes part in counting the GPUs
        preparation.warn_of_shared_gpus(study, describe_site(arguments))
    return study, machine


def read_machine(arguments: argparse.Namespace) -> Machine:
    """Return the machine that the options describe; by default this host."""
    from msgspec import structs

    from dsgd_bench import config

    machine_file = getattr(arguments, "machine", None)
    machine = config.read_machine(machine_file) if machine_file else Machine()
    if gpus := getattr(arguments, "node_gpus", None):
        machine = node_options.with_gpus_per_node(machine, gpus)
        if arguments.nodes_of == "machine":
            node_options.check_requested_gpus(machine, gpus)
    transport = getattr(arguments, "transport", None)
    return structs.replace(machine, transport=transport) if transport else machine


def read_named_study(
    arguments: argparse.Namespace, changes: Sequence[str] = ()
) -> "Study":
    """Read the command's study, with `changes`, for the nodes that will run it.

    These are the nodes of the simulated network, the batch job or the machine file.
    """
    return _prepare_study(_load_study(arguments, changes, ()), arguments)


def _load_study(
    arguments: argparse.Namespace, changes: Sequence[str], node_sizes: Sequence[int]
) -> "Study":
    from dsgd_bench.config.cells import candidates
    from dsgd_bench.study import allocation, loader

    size_option.select_sweep_size(arguments)
    benchmark_options.check_benchmark_options(arguments)
    node_options.check_node_options(arguments)
    machine = read_machine(arguments)
    sizes, job = node_sizes or machine.node_sizes, node_sizes
    if arguments.nodes_of == "network":
        sizes = machine.node_sizes or Cluster(arguments.profile).node_sizes
    elif not job and (arguments.nodes_of == "job" or machine.local):
        job = allocation.find_allocation(machine)
    node_options.check_job_nodes(arguments.node_gpus, job)
    overrides = [*arguments.set, *changes]
    try:
        study = loader.read_study(
            arguments.study, overrides, node_sizes=sizes, allocation=job
        )
    except ConfigError:  # its message blames the study file
        benchmark_options.check_plugin_options(arguments)
        raise
    if getattr(arguments, "tune", False):  # before any pilot or job
        candidates.check_tunable(study)
    if "results" not in arguments:
        return study
    from dsgd_bench.study.reuse import review

    return review.begin_command(study, arguments.results)


def describe_site(arguments: argparse.Namespace) -> "Site":
    """Return the place where the command's study will run."""
    from dsgd_bench.study.preparation import Site

    return Site(
        read_machine(arguments),
        arguments.nodes_of,
        arguments.rank_nodes,
        arguments.gather_gpus,
        arguments.gather_places,
        Cluster(getattr(arguments, "profile", None)),
        trains=getattr(arguments, "trains", False),
        results=getattr(arguments, "results", None),
    )


def _prepare_study(
    study: "Study", arguments: argparse.Namespace, *, fit_job: bool = False
) -> "Study":
    """Apply `preparation.prepare_study`, and keep its sizes as ``fitted_sizes``."""
    from dsgd_bench.study import preparation

    selects = getattr(arguments, "ranks", None) or getattr(arguments, "trials", None)
    prepared = preparation.prepare_study(
        study,
        describe_site(arguments),
        fits_job=fit_job and not selects,
        fits_hardware=not selects,
    )
    for key in ("ranks", "nodes") if study.tables else ():
        sizes = prepared.tables["study"].get(key)
        if sizes != study.tables["study"].get(key):
            arguments.fitted_sizes = (f"study.{key}={sizes}",)
    return prepared


def read_study_for_mpi(
    arguments: argparse.Namespace,
    node_sizes: Sequence[int] = (),
    *,
    warn: bool = False,
    fit_job: bool = False,
) -> tuple["Study", Machine]:
    """Read the study and machine file, and check that the study can run on MPI."""
    from dsgd_bench import config

    study, machine = read_study_and_machine(
        arguments, node_sizes, warn=warn, fit_job=fit_job
    )
    config.check_measured(study)
    return study, machine


def print_data_assumptions(study: "Study") -> None:
    """Print what was assumed in reading data files and lists of values."""
    from dsgd_bench.study import plan

    for note in (*plan.data_assumptions(study), *describe_options(study)):
        printing.print_stderr(f"dsgd-bench: {note}")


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
    options = dict(benchmark_options.OPTIONS)
    has_frozen = "total_parameters" in study.tables["benchmark"]
    del options["--parameters" if has_frozen else "--trainable-parameters"]
    for flag, option in options.items():
        section, _, key = option.key.partition(".")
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


def warn_about_short_budgets(costs: "Sequence[TrialCost]") -> None:
    """Print the `short_budget_warnings`, before time is spent on such trials."""
    for message in short_budget_warnings(costs):
        printing.print_stderr(f"warning: {message}")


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
