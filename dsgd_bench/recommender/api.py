"""The public function `dsgd_bench.recommend`."""

from os import PathLike
from pathlib import Path

from threadpoolctl import threadpool_limits

from dsgd_bench.api.execution import positive_int, simulate_with_progress
from dsgd_bench.config.conditions import Conditions
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.recommender.engine import Recommendation, rank_algorithms
from dsgd_bench.spec.schema import format_value
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import legacy_trials
from dsgd_bench.study.outcomes import StudyOutcome

__all__ = ["Recommendation", "recommend"]


def recommend(
    asked: Conditions,
    *,
    repeats: int = 3,
    jobs: int = 1,
    results: str | PathLike[str] = "results",
    progress: bool = True,
    rerun_legacy: bool = False,
) -> Recommendation:
    """Rank algorithms by simulated time to target for a machine and a workload.

    Parameters
    ----------
    asked : Conditions
        The machine and the workload.
    repeats : int
        Number of simulations per algorithm.
    jobs : int
        Number of trials to simulate in parallel, each in its own process.
    results : path-like
        Results folder. The trials are written to its subfolder ``recommend``.
    progress : bool
        Whether to show progress on standard error.
    rerun_legacy : bool
        Whether to run finished trials again if their time to target has the legacy
        definition. The old results are moved aside.

    Raises
    ------
    ConfigError
        If the conditions are invalid or need more memory than is available.
    TraceError
        If the results cannot be written, or no trial completed.

    Examples
    --------
    >>> import dsgd_bench as db
    >>> asked = db.Conditions(ranks=4, slow=10.0)
    >>> recommendation = db.recommend(asked, repeats=1, progress=False)
    >>> order = recommendation.order
    >>> order.index("adpsgd") < order.index("allreduce")
    True
    """
    environment.check_working_directory()
    if not isinstance(asked, Conditions):
        raise ConfigError(
            f"{format_value(asked)} is not a Conditions object: "
            "pass db.Conditions(ranks=64)"
        )
    repeats, jobs = positive_int(repeats, "repeats"), positive_int(jobs, "jobs")

    def simulate(study: Study) -> StudyOutcome:
        if rerun_legacy:
            legacy_trials.move_to_superseded(study, Path(results))
        with threadpool_limits(1, "blas"):  # as on MPI ranks; see `limit_threads`
            return simulate_with_progress(
                study, Path(results), jobs, silent=not progress
            )

    return rank_algorithms(asked, repeats, simulate)
