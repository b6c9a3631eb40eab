"""The family of a PyTorch optimizer, by the objects that it builds for the model."""

from dsgd_bench.config.rate_scaling import has_unknown_family
from dsgd_bench.spec.trial import Study
from dsgd_bench.spec.tuning import Family
from dsgd_bench.study import plan, problem_cache


def find_families(study: Study) -> dict[str, Family]:
    """Return `OptimizerSpec.family` for each of a study's kinds that has one.

    Raises
    ------
    ConfigError
        If an optimizer cannot be built.
    """
    examples = {x.optimizer.kind: x for x in study.trials if has_unknown_family(x)}
    families: dict[str, Family] = {}
    for kind, trial in examples.items():
        plan.estimate_cost(trial)  # it explains a missing PyTorch
        from dsgd_bench.trial.pytorch import factory

        problem = problem_cache.build_problem(trial)
        if family := factory.find_family(trial.optimizer, problem):
            families[kind] = family
    return families
