"""The family of a PyTorch optimizer, by the objects that it builds for the model."""

from msgspec import structs

from dsgd_bench.config import read_study, sweep
from dsgd_bench.config.rate_scaling import has_unknown_family
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import plan, problem_cache


def with_families(study: Study) -> Study:
    """Return a study that writes ``optimizer.family`` where its scaling needs it.

    Raises
    ------
    ConfigError
        If an optimizer cannot be built.
    """
    examples = {x.optimizer.kind: x for x in study.trials if has_unknown_family(x)}
    families = {}
    for kind, trial in examples.items() if study.tables else ():
        plan.estimate_cost(trial)  # it explains a missing PyTorch
        from dsgd_bench.trial.pytorch import factory

        problem = problem_cache.build_problem(trial)
        if family := factory.find_family(trial.optimizer, problem):
            families[kind] = family
    if not families:
        return study
    optimizers = []
    for table in sweep.alternatives(study.tables["optimizer"]):
        kinds = table.get("kind", "sgd")
        for kind in kinds if isinstance(kinds, list) else [kinds]:
            known = {"family": families[kind]} if kind in families else {}
            optimizers.append(table | {"kind": kind} | known)
    written = optimizers if len(optimizers) > 1 else optimizers[0]
    return read_study(
        structs.replace(study, tables=study.tables | {"optimizer": written})
    )
