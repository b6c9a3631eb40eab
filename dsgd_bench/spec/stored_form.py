"""The stored form of a trial, in which keys that a trial does not use are omitted.

A new key therefore leaves the stored form of existing trials as it was, and earlier
releases can still read them. Nothing has to be declared for that.
"""

from functools import cache
from typing import Any

import msgspec
from msgspec import Struct

from dsgd_bench.spec.schema import keys_of

ALWAYS_STORED = {
    "Trial": "seed repeat optimizer compute slowdown measure network sources "
    "plugin_facts inputs",
    "AlgorithmSpec": "settings rule",
    "OptimizerSpec": "kind lr momentum nesterov weight_decay beta1 beta2 epsilon clip "
    "schedule raw_lr",
    "ScheduleSpec": "kind at factor length warmup",
    "ProblemSpec": "batch dtype shards settings",
    "ShardsSpec": "by alpha",
    "ComputeSpec": "mode seconds distribution variation trace device precision",
    "SlowdownSpec": "kind ranks factor probability alpha mode speeds links",
    "SlowLinksSpec": "ranks pairs seconds bandwidth",
    "BudgetSpec": "seconds steps samples epochs",
    "MeasureSpec": "target_loss target_accuracy snapshots sample final_average",
    "NetworkSpec": "name inter_node intra_node ranks_per_node allreduce eager progress "
    "poll background wire_bytes seed model duplex crowded topology update rails rates "
    "cpu_rate",
    "LinkSpec": "latency overhead bandwidth operations",
    "OperationSpec": "seconds bandwidth",
    "AllReduceSpec": "algorithm seconds bandwidth setup_seconds efficiency "
    "fill_seconds fill_bytes ungrouped sizes fractions",
    "BackgroundSpec": "share probability period",
    "TopologySpec": "kind group oversubscription spines cables",
    "UpdateSpec": "rate busy_rate codecs",
    "CodecSpec": "encode decode",
    "InputFile": "assumed",
}
"""Fields that the trace format stores even with their default. Never add to it."""


def to_table(value: Struct) -> dict[str, Any]:
    """Return a struct as built-in types, without the optional keys at their default."""
    table: dict[str, Any] = msgspec.to_builtins(value, order="deterministic")
    _omit_defaults(value, table)
    return table


def _omit_defaults(value: Any, stored: Any) -> None:
    if isinstance(value, Struct) and isinstance(stored, dict):
        for name, key, omitted in _fields(type(value)):
            if (item := getattr(value, name)) == omitted:
                stored.pop(key, None)
            elif isinstance(inner := stored.get(key), dict | list | tuple):
                _omit_defaults(item, inner)
    elif isinstance(value, dict):
        for key, item in value.items():
            _omit_defaults(item, stored.get(key))
    elif isinstance(value, tuple) and value and isinstance(value[0], Struct):
        for item, inner in zip(value, stored, strict=True):
            _omit_defaults(item, inner)


@cache
def _fields(struct: type[Struct]) -> list[tuple[str, str, Any]]:
    """Return each field's name, stored name, and the value at which it is omitted."""
    always, keys = ALWAYS_STORED.get(struct.__name__, "").split(), keys_of(struct)
    if struct.__struct_config__.omit_defaults:  # msgspec has omitted them
        always = list(keys)
    return [
        (name, key, msgspec.NODEFAULT if name in always else keys[name][1])
        for name, key in zip(
            struct.__struct_fields__, struct.__struct_encode_fields__, strict=True
        )
    ]
