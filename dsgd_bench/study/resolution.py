"""The resolution of a request into its study and its site, for commands and Python."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from os import PathLike
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from dsgd_bench import config
from dsgd_bench.batch.slurm import gpus
from dsgd_bench.config import (
    env_sweep,
    from_dict,
    groups,
    networks,
    nodes,
    shipped,
    sweep,
    tuned,
)
from dsgd_bench.config.cells import candidates, node_forms
from dsgd_bench.config.cluster import DEFAULT_CLUSTER, Cluster, describe_cluster
from dsgd_bench.config.inputs import with_inputs
from dsgd_bench.config.machine import read_machine_file
from dsgd_bench.config.overrides import cluster_keys, offered_keys, options
from dsgd_bench.config.study import StudyFile
from dsgd_bench.config.sweep import Table
from dsgd_bench.errors import ConfigError
from dsgd_bench.host.placement import LocalPlacement
from dsgd_bench.io import printing
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.spec.machine import Machine, MachineFile
from dsgd_bench.spec.request import AnyStudy, Request
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import (
    allocation,
    loader,
    plan,
    preparation,
    requested_gpus,
    timing_only,
)
from dsgd_bench.study.reuse import review
from dsgd_bench.study.site import NodesOf, Site


class JobFacts(NamedTuple):
    """The ranks of the enclosing MPI job, as in `Site`."""

    rank_nodes: Sequence[str] = ()
    gather_gpus: Callable[[], Sequence[str]] = tuple
    gather_places: Callable[[], Sequence[LocalPlacement]] = tuple


NO_JOB = JobFacts()

NODES_OF: dict[str, NodesOf] = {
    "simulate": "network",
    "submit": "machine",
    "tune": "machine",
}
"""The commands whose studies do not run in the enclosing job; see `Site`."""


@dataclass(frozen=True)
class Resolution:
    """A request with its trials, and the place where they run.

    Attributes
    ----------
    whole : Study
        The study as it is tuned: before any selection, the sweep of the machine's
        ``[env]``, and the placement on a simulated network.
    overrides : sequence of str
        The request's options and the fitted sizes, as for ``--set``.
    costs : sequence of TrialCost
        The costs of the checked trials; none for a job's snapshot, tuning or status.
    """

    request: Request
    study: Study
    site: Site
    whole: Study
    overrides: Sequence[str] = ()
    costs: Sequence[plan.TrialCost] = ()


def resolve(request: Request, job: JobFacts = NO_JOB) -> Resolution:
    """Read the machine file and the study once, and fit the study to its site.

    Inside an MPI job, this is collective.

    Raises
    ------
    ConfigError
        If a file or an option is invalid, or the study does not suit the site.
    LaunchError
        If the ranks of a run cannot be launched.
    """
    command = request.command
    site = describe_site(request, job)
    if study := _read_snapshot(request):
        _check_for_mpi(request, study, site)
        return Resolution(request, study, site, study)

    # The options become overrides. They include the network, on which forms depend.
    request = options.select_sweep_size(request)
    source, tables, site = _choose_sweep(request, *_open_study(request), site)
    request = _with_offered_keys(request, source, tables, site.cluster)
    overrides = options.list_overrides(request, tables)
    if tables and command in ("simulate", "tune"):
        cluster, overrides = cluster_keys.settle_network(
            site.cluster,
            request.cluster,
            tables,
            overrides,
            adds_table=command == "simulate",
        )
        site = replace(site, cluster=cluster)
    study, overrides, selects = _expand_study(request, source, overrides, site)
    if request.plan.tunes:  # before any pilot or job
        candidates.check_tunable(study)

    if site.results:
        study = review.begin_command(study, site.results)
    is_whole = not (selects or request.trials)
    fits_job = is_whole and command == "run"
    whole = preparation.prepare_study(
        study, site, fits_job=fits_job, fits_hardware=is_whole
    )
    overrides += _list_fitted_sizes(study, whole)

    if command == "tune":
        return Resolution(request, whole, site, whole, overrides)
    if command == "simulate":
        study = timing_only.apply(_place_on_network(request, whole, site), request.plan)
        costs = plan.estimate_costs(study)  # also rejects invalid trials
        return Resolution(request, study, site, whole, overrides, costs)
    study = timing_only.apply(env_sweep.expand(whole, site.machine), request.plan)
    if request.trials and not request.plan.tunes:  # it lists the tuned trials
        study = config.select_listed(study, request.trials)
    if selects:
        study = config.select_ranks(study, request.ranks)
    costs = [] if command == "status" else _check_for_mpi(request, study, site)
    if costs and not request.plan.tunes:
        preparation.warn_of_shared_gpus(study, site)
    return Resolution(request, study, site, whole, overrides, costs)


def describe_site(request: Request, job: JobFacts = NO_JOB) -> Site:
    """Return the machine and the simulated cluster, as the options change them."""
    given = request.cluster
    if given.bandwidth and request.command not in ("simulate", "tune"):
        raise ConfigError(
            "--bandwidth describes a simulated network, but a run on MPI measures its "
            "links: remove it, use dsgd-bench simulate, or throttle the links of the "
            "sweep as in --slowdowns none,1Gbit"
        )
    file = MachineFile() if given.machine is None else read_machine_file(given.machine)
    cluster = describe_cluster(
        file, given.profile, given.gpus_per_node, given.bandwidth
    )
    machine = Machine()
    if request.command != "simulate":
        machine = _change_machine(file.machine, request)
        if not (cluster.profile or cluster.bandwidth):  # nothing describes the links
            cluster = cluster if cluster.requests_gpus else DEFAULT_CLUSTER
        elif request.command in ("plan", "submit") and not cluster.bandwidth:
            machine = _with_profile_rate(machine, cluster)
    return Site(
        machine,
        NODES_OF.get(request.command, "job"),
        *job,
        cluster=cluster,
        trains=request.command in ("run", "submit"),
        results=None if request.command == "plan" else request.results,
        ranks=request.ranks,
    )


def _change_machine(machine: Machine, request: Request) -> Machine:
    """Return a machine with ``--transport`` and ``--gpus-per-node``."""
    if transport := request.cluster.transport:
        machine = structs.replace(machine, transport=transport)
    if not (count := request.cluster.gpus_per_node):
        return machine
    if not machine.slurm:
        return structs.replace(machine, ranks_per_node=count)
    slurm = structs.replace(machine.slurm, gpus_per_node=count, ranks_per_node=count)
    requested = gpus.count_own_request(slurm)
    if request.command in NODES_OF and requested and requested != count:
        raise ConfigError(
            f"--gpus-per-node is {count}, but slurm.options or the template requests "
            f"{requested} per node with an option such as --gres: change that request, "
            "or remove --gpus-per-node and set slurm.ranks_per_node"
        )
    return structs.replace(machine, slurm=slurm, ranks_per_node=count)


def _with_profile_rate(machine: Machine, cluster: Cluster) -> Machine:
    """Return a machine whose links have the profile's bandwidth, for estimates."""
    with suppress(ConfigError):  # probe may write the profile later
        network = cluster.build_network(1)
        rate = network.rails * network.inter_node.bandwidth
        links = structs.replace(machine.links, bandwidth=rate)
        return structs.replace(machine, links=links)
    return machine


def _read_snapshot(request: Request) -> Study | None:
    """Return the trials of a submitted job, if the request is that job's."""
    if request.trials is None or not isinstance(request.study, Path):
        return None
    from dsgd_bench.study.submission import job_snapshot, plan_job

    study = job_snapshot.read(request.study, request.trials)
    if study is None:
        return None
    if job := plan_job.find_request(request.trials):
        return structs.replace(job.study, trials=tuple(job.list_trials()))
    study = config.select_listed(study, request.trials)
    return config.select_ranks(study, request.ranks) if request.ranks else study


def _open_study(request: Request) -> tuple[AnyStudy, Table]:
    """Return a source that is not read again, and its tables; results have none."""
    source = request.study
    if isinstance(source, str | PathLike) and loader.is_results_folder(Path(source)):
        is_simulated = request.command == "simulate"
        source = loader.read_results_folder(Path(source), is_simulated=is_simulated)
    if isinstance(source, Study):
        return source, source.tables
    if isinstance(source, Mapping):
        return source, from_dict.to_tables(source)
    is_file = isinstance(source, str | PathLike)  # `read_study` rejects anything else
    if not is_file or Path(source).suffix == Path(TRACE).suffix:
        return source, {}
    path = shipped.study_file(source)
    try:
        tables = tuned.load_study_file(path)
    except ConfigError as error:
        raise ConfigError(f"{path}: {error}") from None
    return StudyFile(path, tables), tables


def _choose_sweep(
    request: Request, source: AnyStudy, tables: Table, site: Site
) -> tuple[AnyStudy, Table, Site]:
    """Return the sweep for GPUs if the site calls for it, with one rank for each."""
    if "tune" not in tables:  # every sweep names its protocol there
        return source, tables, site
    path = source.path if isinstance(source, StudyFile | Study) else Path()
    changes = options.read_changes(request)
    chosen = requested_gpus.choose_sweep(tables, changes, path, site)
    if not chosen:
        return source, tables, site
    sizes = dict(sweep.leaves(changes))
    has_nodes = ("study", "nodes") in sizes or sizes.get(
        ("study", "ranks")
    ) == nodes.ALL
    if has_nodes and (ranks := requested_gpus.count_default_ranks(site)):
        machine = structs.replace(site.machine, ranks_per_node=ranks)
        site = replace(site, machine=machine)
    if isinstance(source, StudyFile):
        return StudyFile(path, chosen), chosen, site
    if not isinstance(source, Study):
        return chosen, chosen, site
    if _has_selection(source):
        return source, tables, site
    return config.read_study(structs.replace(source, tables=chosen)), chosen, site


def _with_offered_keys(
    request: Request, source: AnyStudy, tables: Table, cluster: Cluster
) -> Request:
    """Return a request whose changes begin with the measurement of its offered job."""
    if not tables or request.command != "simulate":
        return request
    path = source.path if isinstance(source, StudyFile | Study) else Path()
    changes = options.read_changes(request)
    defaults, note = offered_keys.list_defaults(tables, changes, path, cluster)
    if defaults and isinstance(source, Study) and _has_selection(source):
        return request  # any override would bring the other trials back
    if note:
        printing.print_stderr(f"dsgd-bench: {note}")
    return structs.replace(request, changes=(*defaults, *request.changes))


def _has_selection(study: Study) -> bool:
    """Return whether the caller has selected among a study's trials."""
    return len(config.read_study(study).trials) != len(study.trials)


def _expand_study(
    request: Request, source: AnyStudy, overrides: list[str], site: Site
) -> tuple[Study, list[str], bool]:
    """Return the trials for the site's nodes, and the overrides with those of --ranks.

    The last value says whether ``--ranks`` selects among the study's sizes instead.
    """
    if not request.ranks:
        return _read_for_nodes(request, source, overrides, site), overrides, False
    if request.command not in ("simulate", "tune"):
        study = _read_for_nodes(request, source, overrides, site)
        has_sizes = {trial.mpi_ranks for trial in study.trials} >= set(request.ranks)
        if has_sizes or request.trials or study.has_named_sizes or not study.tables:
            return study, overrides, True
    overrides = [*overrides, f"study.ranks={list(request.ranks)}"]
    return _read_for_nodes(request, source, overrides, site), overrides, False


def _read_for_nodes(
    request: Request, source: AnyStudy, overrides: Sequence[str], site: Site
) -> Study:
    """Read a study for the nodes of the network, the enclosing job or the machine."""
    machine, count = site.machine, request.cluster.gpus_per_node
    job: Sequence[int] = [*Counter(site.rank_nodes).values()]
    sizes = job or machine.node_sizes
    if site.nodes_of == "network":
        is_open = (
            overrides or site.cluster.ranks_per_node or not isinstance(source, Study)
        )
        sizes = site.cluster.node_sizes if is_open else ()
    elif not job and (site.nodes_of == "job" or machine.local):
        job = allocation.find_allocation(machine)
    for size in job:
        if count and size != count:
            raise ConfigError(
                f"--gpus-per-node is {count}, but the number of ranks on a node of "
                f"this job is {size}: start one rank per GPU, or remove the option"
            )
    if isinstance(source, Study) and not overrides and _fits(source, sizes, job):
        # The caller may have selected its trials; one from a trace keeps its inputs.
        trials = with_inputs(source.trials) if source.tables else source.trials
        return structs.replace(source, trials=trials)
    try:
        return loader.read_study(source, overrides, node_sizes=sizes, allocation=job)
    except ConfigError:  # its message blames the study file
        if isinstance(source, StudyFile):
            options.check_plugins(request.options, source.path.parent)
        raise


def _fits(study: Study, node_sizes: Sequence[int], job: Sequence[int]) -> bool:
    """Return whether a study has the same trials on these nodes."""
    layout = nodes.NodeLayout(tuple(node_sizes), tuple(job))
    is_resized = nodes.is_sized_by_nodes(study) and not job
    if is_resized and layout.node_sizes not in ((), study.node_sizes):
        return False
    has_groups = groups.fits(study, node_sizes) and node_forms.fits(study, layout)
    return has_groups and nodes.fits(study, job)


def _list_fitted_sizes(study: Study, fitted: Study) -> list[str]:
    before, after = (x.tables.get("study", {}) for x in (study, fitted))
    keys = [key for key in ("ranks", "nodes") if after.get(key) != before.get(key)]
    return [f"study.{key}={after.get(key)}" for key in keys]


def _place_on_network(request: Request, study: Study, site: Site) -> Study:
    given = request.cluster
    study = networks.with_simulated_network(study, site.cluster, given.seed)
    if given.bandwidth and all(trial.planned_nodes == 1 for trial in study.trials):
        raise ConfigError(
            "--bandwidth describes the links between nodes, but all ranks are on one "
            "node: remove it, or give more --nodes"
        )
    return networks.with_cpu_cost(study, site.cluster) if given.on_cpu else study


def _check_for_mpi(request: Request, study: Study, site: Site) -> list[plan.TrialCost]:
    """Reject trials that cannot run at the site, and return their costs."""
    costs = plan.check(study, site.machine)
    if site.trains:
        config.check_measured(study)
    if site.rank_nodes:
        allocation.check_mpi_job(study, site.rank_nodes)
    elif request.command == "run":
        allocation.check_launchable(study, site.machine)
    return costs
