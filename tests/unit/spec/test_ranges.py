"""Every numeric setting has two bounds, and values outside them give a clear error."""

import math
import time
from functools import cache
from typing import Any

import msgspec
import pytest
from msgspec import inspect

from dsgd_bench import config
from dsgd_bench.config import study_keys
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import batch, machine_profile, network, schema, trial
from dsgd_bench.study.plan import estimate_costs

UNBOUNDED = {
    "MachineProfile.dsgd_profile": "it is compared with the one version that is read",
    "Job.job": "none",
}
"""Unbounded numbers, with the reason for each."""

RECORDS = [
    value
    for module in (trial, network, batch, machine_profile, study_keys)
    for value in vars(module).values()
    if schema.is_struct(value) and value is not msgspec.Struct
]


def numeric_types(kind: Any, name: str):
    """Yield name and type of every number in a type, those in lists included."""
    left = [(kind if isinstance(kind, inspect.Type) else inspect.type_info(kind), name)]
    while left:
        info, name = left.pop()
        if isinstance(info, inspect.IntType | inspect.FloatType):
            yield name, info
        for part in ("type", "item_type", "key_type", "value_type"):
            if isinstance(getattr(info, part, None), inspect.Type):
                left.append((getattr(info, part), name))
        if isinstance(info, inspect.UnionType):
            left += [(each, name) for each in info.types]


def limits(info):
    """Return the lower and upper bound of a type, or None."""
    step = 1 if isinstance(info, inspect.IntType) else 0
    low = info.ge if info.ge is not None else info.gt
    high = info.le if info.le is not None else info.lt
    if info.ge is None and low is not None:
        low = low + step if step else math.nextafter(low, math.inf)
    if info.le is None and high is not None:
        high = high - step if step else math.nextafter(high, -math.inf)
    return low, high


def record_types():
    """Yield every numeric field of every record that is read from a file."""
    for record in RECORDS:
        for key, (kind, _) in schema.keys_of(record).items():
            yield from numeric_types(kind, f"{record.__name__}.{key}")
    for section in ("problem", "algorithm"):
        for of in study_keys.SECTION_REGISTRIES[section]:
            for key, (kind, _) in study_keys.kind_settings(section, of).items():
                yield from numeric_types(kind, f"{section} {of}.{key}")
    for key, (kind, _) in study_keys.STUDY_TABLE_KEYS.items():
        yield from numeric_types(kind, f"study.{key}")


def test_every_numeric_key_has_both_limits():
    found = dict(record_types())
    assert len(found) > 120
    open_ended = {name for name, info in found.items() if None in limits(info)}
    assert open_ended <= set(UNBOUNDED)


NEEDS: dict[str, dict[str, Any]] = {
    "problem.classes": {"problem.data": "generated"},
    "problem.features": {"problem.data": "generated"},
    "problem.samples": {"problem.data": "generated"},
    "algorithm.early_epochs": {"algorithm.early_graph": "ring"},
    "problem.shards.alpha": {"problem.shards.by": "dirichlet"},
    "compute.variation": {"compute.distribution": "gamma"},
    "slowdown.probability": {"slowdown.kind": "transient", "slowdown.factor": 2},
    "slowdown.alpha": {"slowdown.kind": "heavy-tailed", "slowdown.factor": 2},
    "slowdown.start": {"slowdown.kind": "pause", "slowdown.duration": 0.01},
    "slowdown.duration": {"slowdown.kind": "pause"},
    "slowdown.period": {"slowdown.kind": "pause", "slowdown.duration": 0.01},
    "slowdown.factor": {"slowdown.kind": "constant"},
    "slowdown.ranks": {"slowdown.kind": "constant", "slowdown.factor": 2},
    "slowdown.links.ranks": {"slowdown.links.seconds": 0.1},
    **{
        f"failures.{key}": {
            "failures.mean_seconds": 100,
            "failures.stall_seconds": 0.1,
            "failures.checkpoint_seconds": 0.1,
            "failures.recovery": "rollback",
        }
        for key in schema.keys_of(trial.FailuresSpec)
    },
    "optimizer.schedule.at": {"optimizer.schedule.kind": "step"},
    "optimizer.schedule.factor": {
        "optimizer.schedule.kind": "step",
        "optimizer.schedule.at": [1],
    },
    "optimizer.schedule.length": {"optimizer.schedule.kind": "cosine"},
    "optimizer.schedule.warmup": {"optimizer.schedule.kind": "warmup-step"},
    "optimizer.schedule.decay_fraction": {
        "optimizer.schedule.kind": "wsd",
        "study.budget.steps": 10,
    },
    "optimizer.schedule.warmup_lr": {"optimizer.schedule.warmup": 1},
    "optimizer.schedule.warmup_fraction": {"study.budget.steps": 10},
    "study.budget.tokens": {"problem.tokens_per_sample": 4},
}
"""Key -> other settings that a study needs for the key to take effect."""


@cache
def study_key_types() -> dict[str, tuple[str, Any, str, str]]:
    """Return every numeric setting: location -> key, type, problem and algorithm."""
    found: dict[str, tuple[str, Any, str, str]] = {}
    for name, (kind, _) in (
        study_keys.all_keys() | study_keys.STUDY_TABLE_KEYS
    ).items():
        key = f"study.{name}" if name.partition(".")[0] in IN_STUDY else name
        if name.partition(".")[0] not in ("problem", "algorithm"):
            found[key] = key, kind, "softmax", "adpsgd"
    for name in ("batch", "shards.alpha"):
        key = f"problem.{name}"
        found[key] = key, study_keys.all_keys()[key][0], "softmax", "adpsgd"
    for problem in study_keys.SECTION_REGISTRIES["problem"]:
        for name, (kind, _) in study_keys.kind_settings("problem", problem).items():
            found[f"{problem}.{name}"] = f"problem.{name}", kind, problem, "adpsgd"
    for algorithm in study_keys.SECTION_REGISTRIES["algorithm"]:
        for name, (kind, _) in study_keys.kind_settings("algorithm", algorithm).items():
            found[f"{algorithm}.{name}"] = (
                f"algorithm.{name}", kind, "softmax", algorithm,
            )  # fmt: skip
    del found["repeat"]
    return {
        where: asks
        for where, asks in found.items()
        if list(numeric_types(asks[1], ""))
        and asks[2] not in ("torch", "images")  # PyTorch may not be installed
    }


SMALL = {"problem.data": '"generated"', "problem.samples": "100"}
"""Overrides that make an image problem quick to build."""

IN_STUDY = ("ranks", "seed", "budget", "repeats", "zip")
"""Keys of the [study] table."""


def text(value: Any) -> str:
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(text, value))}]"
    return f'"{value}"' if isinstance(value, str) else repr(value)


def study(key: str, value: Any, problem: str, algorithm: str) -> list[str]:
    """Return the overrides that set one number of a study to a given value."""
    changes = {
        "problem": f'{{ kind = "{problem}", batch = 1 }}',
        "algorithm": f'{{ kind = "{algorithm}" }}',
        **(SMALL if problem in ("lenet", "resnet20") else {}),
        **{
            name: text(item)
            for name, item in NEEDS.get(key, {}).items()
            if problem not in ("quadratic", "message")
        },
        key: text(value),
    }
    return [f"{name}={item}" for name, item in changes.items()]


PLAIN = """
[study]
ranks = 2
budget = { seconds = 0.3 }
[problem]
kind = "softmax"
batch = 1
[algorithm]
kind = "adpsgd"
[compute]
mode = "emulated"
seconds = 0.002
"""


def extremes(kind: Any) -> list[Any]:
    """Return values at and beyond the bounds of a type, and some non-numbers."""
    (_, info), *_ = numeric_types(kind, "")
    low, high = limits(info)
    return [
        low, high, low - 1, high + 1, 10**20, -(10**20), 1.7e308, 5e-324,
        math.nan, math.inf, -math.inf,
    ]  # fmt: skip


@pytest.mark.parametrize("where", sorted(study_key_types()))
@pytest.mark.slow
def test_extreme_values_are_rejected_or_can_be_planned(where, tmp_path):
    key, kind, problem, algorithm = study_key_types()[where]
    path = tmp_path / "study.toml"
    path.write_text(PLAIN)
    several = schema.is_list(kind)
    for value in extremes(kind):
        changes = study(key, [value] if several else value, problem, algorithm)
        began = time.process_time()
        try:
            found = config.read_study(path, changes)
            estimate_costs(found)
        except ConfigError as error:
            expected_text = str(error)
            assert key in expected_text or key.rpartition(".")[2] in expected_text, (
                value,
                expected_text,
            )
            assert len(expected_text) < 600
        assert time.process_time() - began < 20, value  # a second, on a quiet machine
