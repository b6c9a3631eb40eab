"""Tuning from Python, and the tuned study file that the commands also write."""

from collections.abc import Sequence
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING

from threadpoolctl import threadpool_limits

from dsgd_bench import config
from dsgd_bench.api.execution import positive_int
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.host import environment
from dsgd_bench.io import files, printing
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.loader import AnyStudy, read_study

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
        The default is ``profile.json`` if that file exists, or else ``"ethernet-10"``.
    machine : path-like, optional
        Machine file, for a search that runs on MPI.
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
    from dsgd_bench.tools.tuning.study_tuning import TuningSetup

    environment.reject_torchrun()
    environment.check_working_directory()
    machine_spec = Machine() if machine is None else config.read_machine(machine)
    changes = {} if ranks is None else {"study.ranks": ranks}
    resolved = read_study(study, changes, node_sizes=machine_spec.node_sizes)
    setup = TuningSetup(
        Path(results),
        Cluster(search_profile(resolved, None if profile is None else str(profile))),
        machine_spec,
        positive_int(jobs, "jobs"),
        silent=not progress,
        announce=printing.print_stderr if progress else lambda _: None,
    )
    with threadpool_limits(1):  # as on MPI ranks; see `limit_threads`
        tuned, path = tune_to_file(resolved, setup, None if out is None else Path(out))
    for warning in tuned.warnings:
        printing.print_stderr(f"warning: {warning}")
    return read_study(path, node_sizes=resolved.node_sizes)


def search_profile(study: Study, profile: str | None) -> str | None:
    """Return the given profile, or else the probed one if the study needs a network."""
    from dsgd_bench.config import networks

    if profile is None and not networks.has_network(study) and PROBED_PROFILE.is_file():
        return str(PROBED_PROFILE)
    return profile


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
