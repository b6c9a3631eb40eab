"""Omission of the algorithms that need batch sizes which a workload rejects."""

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import read_study
from dsgd_bench.problems.base import extras_of
from dsgd_bench.spec.trial import Study

REASON = "the workload fails on the batch sizes that balancing chooses"


def omit_balancing(study: Study) -> Study:
    """Return the study itself, unless it balances a workload that needs its batch.

    Raises
    ------
    ConfigError
        If a problem cannot be built.
    """
    from dsgd_bench.study import problem_cache  # other studies read no problem

    kinds = {trial.algorithm.kind for trial in study.trials}
    balancing = sorted(kind for kind in kinds if ALGORITHMS[kind].balances)
    if not (study.tables and 0 < len(balancing) < len(kinds)):
        return study
    examples = {
        repr(trial.problem): trial
        for trial in study.trials
        if trial.algorithm.kind in balancing and trial.problem.settings.get("workload")
    }
    problems = map(problem_cache.outline_problem, examples.values())
    if not any(extras_of(problem).needs_full_batches for problem in problems):
        return study
    rules = list(study.tables.get("exclude", []))
    rules += [{"when": {"algorithm.kind": x}, "reason": REASON} for x in balancing]
    return read_study(structs.replace(study, tables=study.tables | {"exclude": rules}))
