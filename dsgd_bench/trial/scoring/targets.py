"""Preparation of a problem for evaluating the quantity of a trial's target."""

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.base import (
    ACCURACY,
    OptionalValidation,
    Problem,
    Validated,
    extras_of,
    metric_of,
)
from dsgd_bench.spec.trial import MeasureSpec


def prepare_for_target(problem: Problem, measure: MeasureSpec) -> None:
    """Make a problem evaluate the target, or raise `ConfigError` if it cannot."""
    validated, metric = isinstance(problem, Validated), metric_of(problem)
    if measure.target_validation_loss is not None:
        if isinstance(problem, OptionalValidation):
            problem.evaluates_validation_loss = True
        elif not (validated and problem.held):
            raise ConfigError(
                "measure.target.validation_loss is set, but the problem has no "
                "validation set: add one, or use measure.target.loss"
            )
    if measure.target_metric is not None and metric is None:
        raise ConfigError(
            "measure.target.metric is set, but the problem has no metric: use a "
            "PyTorch workload with a metric, or another key of measure.target"
        )
    if measure.target_accuracy is None:
        return
    from dsgd_bench.problems.datafiles.settings import is_regression  # slow to import

    if is_regression(extras_of(problem).preprocessing):
        raise ConfigError(
            "measure.target.accuracy is set, but problem.file has a continuous target: "
            "use measure.target.loss, or set problem.task = 'classification'"
        )
    if validated and metric != ACCURACY:
        raise ConfigError(
            "measure.target.accuracy is set, but the problem has no metric named "
            "'accuracy': add one, or use another key of measure.target"
        )
