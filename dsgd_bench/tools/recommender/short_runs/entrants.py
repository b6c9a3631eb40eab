"""The algorithms that enter a tuned recommendation, and those that cannot run."""

from collections.abc import Callable, Iterator

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import naming
from dsgd_bench.config.validation.checks import check_trial
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import plan
from dsgd_bench.tools.recommender import condition_studies

PROXY_MAX_PERIOD = 8
"""Largest default of the setting ``every`` on the proxy workload, which reaches its
target in fewer steps than the 50 between two exchanges of DiLoCo."""


def complete_study(
    study: Study,
    *,
    all_algorithms: bool,
    jobs: int,
    is_excluded: Callable[[Trial], bool] = lambda _: False,
) -> tuple[Study, dict[str, str]]:
    """Add AllReduce-SGD, or all algorithms, to a study with a single repeat.

    Algorithms whose trial `is_excluded` are omitted without a reason.

    Returns
    -------
    Study
        The study with every algorithm that can run.
    dict of str to str
        The reason why each of the others cannot.

    Raises
    ------
    ConfigError
        If AllReduce-SGD cannot run, or `jobs` simulations do not fit in memory.
    """
    trials, costs, rejected = [], [], {}
    for trial in (*study.trials, *_missing(study, all_algorithms=all_algorithms)):
        if is_excluded(trial):
            continue
        try:
            check_trial(trial)
            cost = plan.estimate_cost(trial)
            plan.check_memory([cost])
        except ConfigError as error:
            if ALGORITHMS[trial.algorithm.kind].reference:
                raise
            rejected[naming.label(trial.algorithm)] = str(error)
        else:
            trials.append(trial)
            costs.append(cost)
    plan.check_memory(costs, jobs)
    return structs.replace(study, trials=tuple(trials)), rejected


def _missing(study: Study, *, all_algorithms: bool) -> Iterator[Trial]:
    """Yield a trial for each algorithm that is to be added to the study."""
    present = {trial.algorithm.kind for trial in study.trials}
    template = min(
        condition_studies.without_control(study).trials,
        key=lambda trial: (trial.optimizer.lr, repr(trial.algorithm)),
    )
    for kind in ALGORITHMS:
        algorithm = ALGORITHMS[kind]
        if kind not in present and (all_algorithms or algorithm.reference):
            settings = {name: value for name, (_, value) in algorithm.settings.items()}
            if "every" in settings:
                settings["every"] = min(settings["every"], PROXY_MAX_PERIOD)
            yield condition_studies.with_algorithm(template, kind, settings)
