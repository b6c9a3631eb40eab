"""Sample factors from Python, and the efficiency file that the command also writes."""

from collections.abc import Sequence
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING

from threadpoolctl import threadpool_limits

from dsgd_bench.api.execution import build_request
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.io import files, printing
from dsgd_bench.spec.request import AnyStudy, ClusterOptions
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.resolution import resolve
from dsgd_bench.tools.api.tuning import describe_searches

if TYPE_CHECKING:
    from matplotlib.figure import Figure

    from dsgd_bench.tools.sample_factors.results import Efficiency
    from dsgd_bench.tools.tuning.study_tuning import TuningSetup

SUFFIX = "-efficiency"
"""Appended to the name of a study to form the default name of its efficiency file."""


def efficiency(  # noqa: PLR0913 (mirrors the command-line options)
    study: AnyStudy,
    *,
    ranks: int | Sequence[int] | None = None,
    profile: str | PathLike[str] | None = None,
    machine: str | PathLike[str] | None = None,
    out: str | PathLike[str] | None = None,
    figure: str | PathLike[str] | None = None,
    jobs: int = 1,
    results: str | PathLike[str] = "results",
    progress: bool = True,
) -> "Efficiency":
    """Measure how many samples each algorithm needs, relative to AllReduce-SGD.

    The result's ``rows`` have the columns of the efficiency file as attributes. An
    interrupted measurement resumes.

    Parameters
    ----------
    study : Study, path-like or mapping
        Study with a held-out set, and a budget that is not only in seconds.
    ranks : int or sequence of int, optional
        Rank counts that override those of the study.
    profile : str or path-like, optional
        Simulated network if the study defines none, as for `tune`.
    machine : path-like, optional
        Machine file, for runs on MPI.
    out : path-like, optional
        The CSV file to write. The default is ``NAME-efficiency.csv`` in `results`.
    figure : path-like, optional
        The figure to write. By default none is drawn. If drawing fails, the result has
        a warning.
    jobs : int
        Number of searches to run in parallel. It does not affect the result.
    results : path-like
        Results folder, which also holds the logs of the searches.
    progress : bool
        Whether to show the estimated cost and the progress on standard error.

    Raises
    ------
    ConfigError
        If the study is invalid, its baseline diverges or does not improve with the
        budget, or `out` exists and is not an efficiency file.
    LaunchError
        If a run on MPI is stopped, or a helper process dies.
    TraceError
        If the results folder or `out` cannot be written.

    Examples
    --------
    >>> import dsgd_bench as db
    >>> print(db.efficiency("mine.toml", jobs=2))  # doctest: +SKIP
    """
    cluster = ClusterOptions(machine=machine, profile=profile)
    request = build_request(
        "tune", study, ranks, cluster, results, progress=progress, jobs=jobs
    )
    resolution = resolve(request)
    resolved, setup = resolution.study, describe_searches(resolution)
    path = default_file(resolved, setup.results) if out is None else Path(out)
    if figure is not None:
        check_figure(Path(figure))
    result = measure_to_file(resolved, setup, path)
    if figure is not None:
        try:
            write_figure(result, Path(figure))
        except ConfigError as error:  # the measurement does not depend on it
            warning = str(error).removeprefix("--")
            printing.print_stderr(f"warning: {warning}")
            return replace(result, warnings=(*result.warnings, warning))
    return result


def default_file(study: Study, results: Path) -> Path:
    """Return the efficiency file of a study for which none is named."""
    return results / f"{study.name}{SUFFIX}.csv"


def measure_to_file(study: Study, setup: "TuningSetup", path: Path) -> "Efficiency":
    """Measure a study's sample factors, and write the efficiency file.

    See `efficiency` for the exceptions.
    """
    from dsgd_bench.tools.sample_factors.study_factors import EfficiencyStudy

    try:
        with threadpool_limits(1):  # as on MPI ranks; see `limit_threads`
            planned = EfficiencyStudy(study, setup)
            _check_output(path)
            if not setup.silent:
                setup.announce(planned.describe_cost())
            result = planned.measure()
        _check_output(path)  # it may have been created during the measurement
        files.write_text(path, result.to_csv())
    except OSError as error:
        raise _write_error(error, path) from None
    return result


def check_figure(path: Path) -> None:
    """Reject the name of a figure before the measurement; see `efficiency`."""
    from dsgd_bench.report.figures import output_file

    output_file.check_extension(path)
    try:
        files.check_writable(path)
    except OSError as error:
        raise _write_error(error, path) from None


def write_figure(result: "Efficiency", path: Path) -> None:
    """Draw the figure of a measurement; raise `ConfigError` if that fails."""
    from dsgd_bench.report.figures import output_file

    output_file.write(path, lambda: _draw(result))


def _write_error(error: OSError, path: Path) -> TraceError:
    return TraceError(
        f"cannot write {error.filename or path} ({error.strerror}): choose another "
        "output file or results folder"
    )


def _draw(result: "Efficiency") -> "Figure":
    from dsgd_bench.tools.sample_factors import figure  # imports matplotlib

    return figure.draw(result.curves)


def _check_output(path: Path) -> None:
    from dsgd_bench.tools.sample_factors.results import HEADER_START

    files.check_writable(path)
    head = files.read_head(path) if path.exists() else ""
    if head and not head.startswith(HEADER_START):
        raise ConfigError(
            f"{path} is not an efficiency file, and would be overwritten: rename it, "
            "or choose another output file"
        )
