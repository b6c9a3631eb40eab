"""The searches of a study: one per algorithm and condition, each with its ranges."""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from msgspec import inspect, structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.compat import renamed_settings
from dsgd_bench.config import naming, sweep
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import schema
from dsgd_bench.spec.search_space import Linear, Log, Momentum, Range, SearchSpace
from dsgd_bench.spec.trial import AlgorithmSpec, OptimizerSpec, Study, Trial
from dsgd_bench.spec.tuning import AlgorithmTuneSpec, TuneSpec
from dsgd_bench.tuning.conditions import condition_of, distinguishing_keys
from dsgd_bench.tuning.search import LR, Settings

MOMENTUM = "optimizer.momentum"


@dataclass(frozen=True)
class SearchTask:
    """One algorithm under one condition.

    Attributes
    ----------
    trial : Trial
        The study's first repeat, with the default settings.
    ranges : mapping of str to Range
        The searched settings, by study key.
    starts : tuple of Settings
        The first candidates, beginning with the defaults.
    condition : str
        The values that distinguish this condition from the study's others.
    """

    trial: Trial
    ranges: Mapping[str, Range]
    starts: tuple[Settings, ...]
    condition: str = ""

    @property
    def algorithm(self) -> str:
        """The label of the algorithm, without the settings that are searched."""
        spec = self.trial.algorithm
        defaults = ALGORITHMS[spec.kind].settings
        shown = {
            name: value
            for name, value in spec.settings.items()
            if f"algorithm.{name}" not in self.ranges and value != defaults[name][1]
        }
        return naming.label(structs.replace(spec, settings=shown))

    @property
    def label(self) -> str:
        """The algorithm and the condition, for messages."""
        return (
            f"{self.algorithm} ({self.condition})" if self.condition else self.algorithm
        )


def with_settings(trial: Trial, settings: Settings) -> Trial:
    """Return a trial with the given values of optimizer and algorithm keys."""
    changes: dict[str, Settings] = {"optimizer": {}, "algorithm": {}}
    for key, value in settings.items():
        table, _, name = key.partition(".")
        changes[table][name] = value
    optimizer = structs.replace(trial.optimizer, **changes["optimizer"])
    if not optimizer.momentum:
        optimizer = structs.replace(optimizer, nesterov=False)
    own = trial.algorithm.settings | changes["algorithm"]
    algorithm = structs.replace(trial.algorithm, settings=own)
    return structs.replace(trial, optimizer=optimizer, algorithm=algorithm)


def search_tasks(study: Study, options: TuneSpec) -> list[SearchTask]:
    """Return the searches of a study, by condition and then by algorithm.

    A sweep of the learning rate or the momentum becomes one search, which starts from
    its median. An algorithm setting that the study sweeps is under study: every value
    gets its own search, in which the setting is fixed.

    Raises
    ------
    ConfigError
        If ``[tune]`` has an invalid range, or a setting that no algorithm has.
    """
    sweeps = defaultdict(list)
    for trial in sorted(study.trials, key=_order):
        neutral = with_settings(trial, {LR: 1.0, MOMENTUM: 0.0})
        sweeps[trial_id(structs.replace(neutral, seed=0, repeat=0))].append(trial)
    defaults = [_median(trials) for trials in sweeps.values()]
    _check_keys(options, defaults)
    conditions = [condition_of(trial) for trial in defaults]
    keys = distinguishing_keys(conditions)
    return [
        replace(
            _task(trial, options, _swept(trial, defaults)),
            condition=", ".join(f"{k} = {condition.get(k)}"[:60] for k in keys),
        )
        for trial, condition in zip(defaults, conditions, strict=True)
    ]


def _order(trial: Trial) -> tuple[Any, ...]:
    kinds = list(ALGORITHMS)
    kind = trial.algorithm.kind
    position = kinds.index(kind) if kind in kinds else len(kinds)
    slowdown = trial.slowdown
    severity = slowdown.links.label, slowdown.factor
    condition = trial.ranks, severity, repr(condition_of(trial))
    optimizer = trial.optimizer.lr, trial.optimizer.momentum
    return condition, position, repr(trial.algorithm), optimizer, trial.repeat


def _median(trials: Sequence[Trial]) -> Trial:
    first = min(trial.repeat for trial in trials)
    variants = [trial for trial in trials if trial.repeat == first]
    return structs.replace(variants[(len(variants) - 1) // 2], tuning=None)


def _swept(trial: Trial, defaults: Sequence[Trial]) -> set[str]:
    """Return the algorithm keys that have several values under a trial's condition.

    Only tables that agree in all non-numeric settings, such as the codec, count.
    """

    def family(other: Trial) -> tuple[Any, ...]:
        settings = other.algorithm.settings.items()
        return [item for item in settings if isinstance(item[1], str)], condition_of(
            other
        )

    relatives = [
        other.algorithm.settings
        for other in defaults
        if other.algorithm.kind == trial.algorithm.kind
        and family(other) == family(trial)
    ]
    return {
        f"algorithm.{name}"
        for name, value in trial.algorithm.settings.items()
        if any(settings[name] != value for settings in relatives)
    }


def _task(trial: Trial, options: TuneSpec, swept: set[str]) -> SearchTask:
    algorithm = ALGORITHMS[trial.algorithm.kind]
    space = algorithm.search_space
    if not isinstance(space, SearchSpace):
        space = space(algorithm.setup(trial.algorithm.settings, trial.ranks))
    ranges, types = _declared_ranges(trial, space), _tunable_keys(trial)
    fixed = set(swept)
    for prefix, overrides in _overrides(options, trial.algorithm):
        fixed |= {_current(key, trial) for key in overrides.fixed}
        for name, limits in _given_ranges(overrides):
            if (key := _current(name, trial)) in types:
                where = f"{prefix}.ranges.{name}"
                ranges[key] = _read_range(limits, ranges.get(key), types[key], where)
                fixed -= {key} - swept - set(overrides.fixed)
    ranges = {key: range_ for key, range_ in ranges.items() if key not in fixed}
    values = trial.flat()
    starts = [
        {f"algorithm.{name}": value for name, value in start.items()}
        for start in space.starts
    ]
    starts = [{k: v for k, v in start.items() if k not in fixed} for start in starts]
    keys = dict.fromkeys([*ranges, *(key for start in starts for key in start)])
    default = {key: values[key] for key in keys}
    return SearchTask(trial, ranges, (default, *(default | s for s in starts)))


def _declared_ranges(trial: Trial, space: SearchSpace) -> dict[str, Range]:
    """Return the ranges of an algorithm's search space, by study key."""
    lr = trial.optimizer.lr
    ranges: dict[str, Range] = {LR: Log(lr * space.lr[0], lr * space.lr[1])}
    for name, range_ in space.settings.items():
        if name not in trial.algorithm.settings:
            raise ConfigError(
                f"the search space of {naming.label(trial.algorithm)} has a range for "
                f"{name}, which is not one of its settings: correct the search space"
            )
        ranges[f"algorithm.{name}"] = range_
        if isinstance(range_, Momentum) and range_.scales:
            scales = LR if range_.scales == "lr" else f"algorithm.{range_.scales}"
            ranges[f"algorithm.{name}"] = replace(range_, scales=scales)
    if space.momentum is not None and MOMENTUM in _tunable_keys(trial):
        ranges[MOMENTUM] = replace(space.momentum, scales=LR)
    return ranges


def _tunable_keys(trial: Trial) -> dict[str, Any]:
    """Return the type of every numeric setting that has an effect in a trial."""
    algorithm = ALGORITHMS[trial.algorithm.kind]
    names = ["lr"]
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


def _read_range(limits: Any, declared: Range | None, type_: Any, where: str) -> Range:
    """Return the range that the study gives for a setting of the given type."""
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


def _overrides(
    options: TuneSpec, algorithm: AlgorithmSpec
) -> Iterator[tuple[str, TuneSpec | AlgorithmTuneSpec]]:
    """Yield the tables that apply to an algorithm with their names, general first."""
    yield "tune", options
    for name, overrides in options.algorithms.items():
        if renamed_settings.ALGORITHM_NAMES.get(name, name) == _name(algorithm):
            yield f"tune.algorithms.{name}", overrides


def _name(algorithm: AlgorithmSpec) -> str:
    """Return the name of an algorithm, without the hash of a plug-in."""
    return algorithm.kind.partition("@")[0]


def _given_ranges(table: TuneSpec | AlgorithmTuneSpec) -> Iterator[tuple[str, Any]]:
    return ((".".join(path), value) for path, value in sweep.leaves(table.ranges))


def _current(key: str, trial: Trial) -> str:
    """Return the current name of a study key."""
    table, _, name = key.partition(".")
    if table != "algorithm":
        return key
    _, settings = renamed_settings.current_algorithm(trial.algorithm.kind, {name: 0})
    return f"algorithm.{next(iter(settings))}"


def _check_keys(options: TuneSpec, trials: Sequence[Trial]) -> None:
    """Reject overrides for algorithms or settings that the study does not have."""
    names = sorted({_name(trial.algorithm) for trial in trials})
    for name in options.algorithms:
        current = renamed_settings.ALGORITHM_NAMES.get(name, name)
        schema.check_choice(current, names, f"tune.algorithms: the algorithm {name}")
    affected = defaultdict(list)
    tables = {}
    for trial in trials:
        for prefix, table in _overrides(options, trial.algorithm):
            affected[prefix].append(trial)
            tables[prefix] = table
    for prefix, table in tables.items():
        known = sorted({key for t in affected[prefix] for key in _tunable_keys(t)})
        given = [("ranges", key) for key, _ in _given_ranges(table)]
        for part, key in given + [("fixed", key) for key in table.fixed]:
            if not any(_current(key, trial) in known for trial in affected[prefix]):
                hint = next((k for k in known if k.endswith(f".{key}")), "")
                schema.check_choice(
                    key, known, f"{prefix}.{part}: the setting {key}", hint
                )
