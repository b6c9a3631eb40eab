"""Search ranges by study key, from an algorithm's search space or from ``[tune]``.

By default, the learning rate starts between 1/16 and 8 times the study's. Local steps
are limited to a tenth of the budget's steps, so that no algorithm wins by never
communicating.
"""

import math
from dataclasses import replace
from typing import Any, Literal, get_origin

from msgspec import inspect

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import loader
from dsgd_bench.spec import schema
from dsgd_bench.spec.search_space import Linear, Log, Momentum, Range, SearchSpace
from dsgd_bench.spec.trial import OptimizerSpec, Trial
from dsgd_bench.spec.tuning import SettingValue
from dsgd_bench.tools.tuning.search import LR, Settings

MOMENTUM = "optimizer.momentum"
PERIOD = "algorithm.every"

MIN_EXCHANGES = 10
"""Number of exchanges for which the longest searched period leaves room."""


def declared_space(trial: Trial) -> tuple[dict[str, Range], list[Settings]]:
    """Return the ranges and the starts that a trial's algorithm declares.

    Raises
    ------
    ConfigError
        If the search space is invalid, or its function raises an exception.
    """
    algorithm = ALGORITHMS[trial.algorithm.kind]
    try:
        space = algorithm.search_space
        if callable(space):
            space = space(algorithm.setup(trial.algorithm.settings, trial.ranks))
        if not isinstance(space, SearchSpace):
            raise ConfigError(f"it is {space!r:.60}, not a SearchSpace")
        starts = [_read_start(dict(start), trial) for start in space.starts]
        return _declared_ranges(trial, space), starts
    except Exception as error:  # noqa: BLE001 (a plug-in may raise anything)
        reason = loader.describe_failure(error)
        raise ConfigError(
            f"the search space of {trial.algorithm.kind} is invalid ({reason}): "
            "correct search_space in its Facts"
        ) from None


def _declared_ranges(trial: Trial, space: SearchSpace) -> dict[str, Range]:
    types = tunable_keys(trial)
    low, high = (trial.optimizer.lr * factor for factor in space.lr)
    declared: dict[str, Range] = {LR: Log(low, high)}
    if space.momentum is not None and MOMENTUM in types:
        declared[MOMENTUM] = replace(space.momentum, scales="lr")
    declared |= {f"algorithm.{name}": range_ for name, range_ in space.settings.items()}
    ranges = {key: _checked(key, range_, types) for key, range_ in declared.items()}
    if PERIOD in ranges:
        period, longest = ranges[PERIOD], _longest_period(trial)
        ranges[PERIOD] = replace(
            period,
            low=min(period.low, longest),
            high=min(period.high, longest),
            maximum=min(period.maximum, longest),
        )
    return ranges


def _longest_period(trial: Trial) -> float:
    """Return the most local steps that leave `MIN_EXCHANGES` exchanges in the budget.

    Without this bound, an algorithm can escape a straggler by never communicating.
    """
    budget = trial.budget.in_samples(trial.problem, trial.mpi_ranks)
    step_seconds = trial.compute.seconds * trial.compute.accumulation
    steps = min(
        budget.steps or math.inf,
        (budget.samples or math.inf) / (trial.ranks * trial.step_batch),
        budget.seconds / step_seconds if budget.seconds and step_seconds else math.inf,
    )
    return math.inf if math.isinf(steps) else max(1, int(steps) // MIN_EXCHANGES)


def _checked(key: str, range_: Range, types: dict[str, Any]) -> Range:
    """Return a declared range with the number type of its setting, and study keys."""
    name = key.partition(".")[2]
    if key not in types:
        raise ConfigError(f"{name} has a range but is not a numeric setting")
    if not isinstance(range_, Log):
        raise ConfigError(f"{name} has {range_!r:.60}, not a Log, Linear or Momentum")
    low, high = range_.low, range_.high
    if low > high:
        raise ConfigError(f"the range of {name} is reversed")
    if (type(range_) is Log and low <= 0) or not math.isfinite(high - low):
        raise ConfigError(f"the range of {name} must be finite, and positive for Log")
    if isinstance(range_, Momentum) and max(high, range_.maximum) >= 1:
        raise ConfigError(f"the range of {name} must end below 1")
    if isinstance(range_, Momentum) and range_.scales:
        scales = LR if range_.scales == "lr" else f"algorithm.{range_.scales}"
        if scales not in types:
            raise ConfigError(f"{name} scales {range_.scales}, which is not a setting")
        range_ = replace(range_, scales=scales)
    if isinstance(_number_type(types[key]), inspect.IntType):
        return replace(range_, low=round(low), high=round(high))
    return replace(range_, low=float(low), high=float(high))


def _read_start(start: dict[str, Any], trial: Trial) -> Settings:
    """Return the validated settings of a start, by study key."""
    settings, known = {}, ALGORITHMS[trial.algorithm.kind].settings
    for name, value in start.items():
        is_choice = name in known and get_origin(known[name][0]) is Literal
        if name not in known or not (is_choice or isinstance(value, int | float)):
            raise ConfigError(
                f"a start has {name}, which is not a numeric setting or a Literal"
            )
        where = f"{name} of a start"
        schema.read_value(value, SettingValue, where)  # the search record stores it
        settings[f"algorithm.{name}"] = schema.read_value(value, known[name][0], where)
    return settings


def tunable_keys(trial: Trial) -> dict[str, Any]:
    """Return the type of every numeric setting that has an effect in a trial."""
    algorithm = ALGORITHMS[trial.algorithm.kind]
    names = ["lr"]
    if not trial.optimizer.uses_torch:  # PyTorch's options are swept, not searched
        if "plain" not in algorithm.traits:
            names.append("weight_decay")
        if trial.optimizer.kind != "sgd":
            names += ["beta1", "beta2", "epsilon"]
        elif not algorithm.traits & {"plain", "own-momentum"}:
            names.append("momentum")
    types = {f"optimizer.{n}": schema.keys_of(OptimizerSpec)[n][0] for n in names}
    for name, (type_, _) in algorithm.settings.items():
        if _number_type(type_) is not None:
            types[f"algorithm.{name}"] = type_
    return types


def _number_type(type_: Any) -> inspect.IntType | inspect.FloatType | None:
    """Return the numeric type of a setting, which may be optional; else None."""
    info = inspect.type_info(type_)
    for member in info.types if isinstance(info, inspect.UnionType) else (info,):
        number = member.type if isinstance(member, inspect.Metadata) else member
        if isinstance(number, inspect.IntType | inspect.FloatType):
            return number
    return None


def read_range(limits: Any, declared: Range | None, type_: Any, where: str) -> Range:
    """Return the range that the study gives for a setting of the given type.

    Raises
    ------
    ConfigError
        If `limits` are not two valid values in ascending order.
    """
    if not isinstance(limits, list) or len(limits) != 2:
        raise ConfigError(
            f"{where} is {schema.format_value(limits)} but must be a range: write "
            "[low, high]"
        )
    low, high = (schema.read_value(limit, type_, where) for limit in limits)
    if low >= high:
        remedy = "swap the two values" if low > high else "list the key in tune.fixed"
        raise ConfigError(f"{where} is the empty range {limits}: {remedy}")
    if declared is not None and (low > 0 or type(declared) is not Log):
        minimum, maximum = min(declared.minimum, low), max(declared.maximum, high)
        return replace(declared, low=low, high=high, minimum=minimum, maximum=maximum)
    number = _number_type(type_) or inspect.FloatType()
    minimum = next((b for b in (number.ge, number.gt) if b is not None), -math.inf)
    maximum = high if number.lt is not None else number.le or math.inf
    return (Log if low > 0 else Linear)(low, high, minimum, maximum)
