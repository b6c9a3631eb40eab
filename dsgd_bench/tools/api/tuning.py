"""Tuning from Python, and the tuned study file that the commands also write."""

from collections.abc import Sequence
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING

from threadpoolctl import threadpool_limits

from dsgd_bench.api.execution import build_request
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.host import provenance
from dsgd_bench.io import files, printing
from dsgd_bench.spec.request import AnyStudy, ClusterOptions
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import results_folder
from dsgd_bench.study.loader import read_study
from dsgd_bench.study.resolution import Resolution, resolve

if TYPE_CHECKING:
    from dsgd_bench.tools.tuning.study_tuning import TunedStudy, TuningSetup

PROBED_PROFILE = Path("profile.json")
"""The file that ``dsgd-bench probe`` writes by default."""


def tune(  # noqa: PLR0913 (mirrors the command-line options)
    study: AnyStudy,
    *,
    ranks: int | Sequence[int] | None = None,
    profile: str | PathLike[str] | None = None,
    machine: str | PathLike[str] | None = None,
    out: str | PathLike[str] | None = None,
    jobs: int = 1,
    results: str | PathLike[str] = "results",
    progress: bool = True,
) -> Study:
    """Tune every algorithm of a study under each condition; return the tuned study.

    Pass the result to `run` or `simulate`. The attribute ``tuning`` of each of its
    trials is the record of the search. An interrupted search resumes.

    Parameters
    ----------
    study : Study, path-like or mapping
        Study to tune. Its ``[tune]`` table sets the budget and overrides ranges.
    ranks : int or sequence of int, optional
        Rank counts that override those of the study.
    profile : str or path-like, optional
        Network of the search if the study defines none: a preset or a machine profile.
        The default is the machine file's, or ``profile.json`` if that file exists, or
        else ``"ethernet-10"``, or ``"nvswitch"`` if the machine file requests GPUs.
    machine : path-like, optional
        Machine file, which describes the cluster for which the study is tuned.
    out : path-like, optional
        The study file to write. The default is ``NAME-tuned.toml`` in `results`.
    jobs : int
        Number of searches to run in parallel. It does not affect the result.
    results : path-like
        Results folder, which also holds the logs of the searches.
    progress : bool
        Whether to show progress on standard error.

    Raises
    ------
    ConfigError
        If the study is invalid, or `out` exists and was not written by this function.
    TraceError
        If the results folder or `out` cannot be written.
    LaunchError
        If a search on MPI was stopped because its batch job ends; nothing is written.

    Examples
    --------
    >>> import dsgd_bench as db
    >>> results = db.simulate(db.tune("smoke", jobs=2))  # doctest: +SKIP
    """
    cluster = ClusterOptions(machine=machine, profile=profile)
    request = build_request(
        "tune", study, ranks, cluster, results, progress=progress, jobs=jobs
    )
    resolution = resolve(request)
    resolved, setup = resolution.study, describe_searches(resolution)
    tuned, path = tune_to_file(resolved, setup, None if out is None else Path(out))
    for warning in tuned.warnings:
        printing.print_stderr(f"warning: {warning}")
    return read_study(path, node_sizes=resolved.node_sizes)


def describe_searches(resolution: Resolution) -> "TuningSetup":
    """Return where and how a request's searches run, and protect their folder."""
    from dsgd_bench.config import networks
    from dsgd_bench.study import process_count
    from dsgd_bench.tools.tuning.study_tuning import TuningSetup

    request, cluster = resolution.request, resolution.site.cluster
    folder = request.results / resolution.study.name
    results_folder.protect(folder, request.cluster.machine)
    is_simulated = request.command == "simulate"
    if cluster.profile is None and not networks.has_network(resolution.whole):
        if is_simulated:  # on the network of the trials
            cluster = replace(cluster, profile=cluster.name)
        elif PROBED_PROFILE.is_file():
            cluster = replace(cluster, profile=str(PROBED_PROFILE))
    jobs = request.processes
    if not jobs and is_simulated:
        jobs = process_count.choose_processes(resolution.costs)
    return TuningSetup(
        request.results,
        cluster,
        resolution.site.machine,
        jobs or max(1, int(provenance.usable_cores())),
        silent=not request.shows_progress,
        announce=printing.print_stderr if request.shows_progress else lambda _: None,
    )


def tune_to_file(
    study: Study, setup: "TuningSetup", path: Path | None
) -> tuple["TunedStudy", Path]:
    """Tune a study and write the tuned study file; return the result and the path.

    Raises
    ------
    ConfigError
        If the study is invalid, or the file exists with content that would be lost.
    TraceError
        If a file cannot be written.
    """
    from dsgd_bench.tools.tuning import study_tuning

    study_tuning.log_folder(setup.results, study.name)
    path = path or setup.results / f"{study.name}{study_tuning.SUFFIX}.toml"
    try:
        _check_output(path)
        with threadpool_limits(1):  # as on MPI ranks; see `limit_threads`
            tuned = study_tuning.tune_study(study, setup)
        _check_output(path)  # it may have been edited during the search
        _keep_better_study(path, tuned, setup)
        files.write_text(path, tuned.text)
    except OSError as error:
        is_scratch = files.SCRATCH_PREFIX in str(error.filename)
        name = path if is_scratch else error.filename or path
        raise TraceError(
            f"cannot write {name} ({error.strerror}): choose another "
            "output file or results folder"
        ) from None
    return tuned, path


def _keep_better_study(path: Path, tuned: "TunedStudy", setup: "TuningSetup") -> None:
    """Copy an earlier tuned study before one with failed searches replaces it."""
    from dsgd_bench.tools.tuning.study_file import count_searches

    if not (path.exists() and any(outcome.error for outcome in tuned.outcomes)):
        return
    earlier = files.read_text(path)
    if count_searches(earlier) > count_searches(tuned.text):
        copy = path.with_name(f"{path.stem}-previous{path.suffix}")
        _check_output(copy)
        files.write_text(copy, earlier)
        setup.announce(f"some searches failed: the earlier tuned study is now {copy}")


def _check_output(path: Path) -> None:
    from dsgd_bench.tools.tuning import study_file

    files.check_writable(path)
    if path.exists() and not study_file.is_unedited(files.read_text(path)):
        raise ConfigError(
            f"{path} was edited or was not written by dsgd-bench tune, and would be "
            "overwritten: rename it, or choose another output file"
        )
