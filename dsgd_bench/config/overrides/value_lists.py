"""Lists without brackets in overrides, such as ``study.ranks=2,4``."""

import json
import re
from argparse import ArgumentTypeError
from typing import Any

from msgspec import inspect

from dsgd_bench.config import study_keys
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.argument_types import parse_bandwidth
from dsgd_bench.spec.model_size import reject_thousands_point
from dsgd_bench.spec.schema import MAX_SHOWN_CHARS

_ITEM = r"[\w~./:@+-]+"
_BARE_LIST = re.compile(rf"\s*([^=]+?)\s*=\s*({_ITEM}(?:\s*,\s*{_ITEM})+)\s*")
_WORD = re.compile(r"(?!(?:true|false|inf|nan)$)[A-Za-z~./].*")

_RATE = r"\d[\d.]*[kKmMgGtT][A-Za-z/]*"
_RATES = re.compile(rf"{_RATE}(?:\s*,\s*{_RATE})*")

_DECIMAL_COMMA = re.compile(r"[+-]?\d+,\d+(?:[eE][+-]?\d+)?")
_THOUSANDS = re.compile(r"[1-9]\d{0,2}(?:,\d{3})+")
_LEADING_ZERO = re.compile(r",0\d")

SIZE_KEYS = ("study.ranks", "study.nodes")
"""Keys in which "64,128" is a list, as in the options ``--ranks`` and ``--nodes``."""

COUNT_KEYS = (
    "benchmark.critical_batch",
    "benchmark.global_batch",
    "benchmark.samples",
    "benchmark.tokens",
)
"""Keys that count samples or tokens, but accept a float such as 1e7."""


def with_brackets(change: str) -> str:
    """Return an assignment of comma-separated words or numbers as a TOML list.

    Bandwidths such as ``100M`` become numbers. Any other assignment is unchanged.

    Raises
    ------
    ConfigError
        If a comma, or the point in a count, may be a decimal mark or a thousands
        separator.
    """
    key, _, text = change.partition("=")
    if key.strip() in COUNT_KEYS:
        reject_thousands_point(text.strip())
    if key.strip().endswith(".bandwidth") and _RATES.fullmatch(text.strip()):
        return f"{key}={_read_rates(key, text)}"
    if not (match := _BARE_LIST.fullmatch(change)):
        return change
    key, text = match.groups()
    items = [item.strip() for item in text.split(",")]
    values = (json.dumps(item) if _WORD.fullmatch(item) else item for item in items)
    as_list = f"{key}=[{','.join(values)}]"

    numbers = []  # the single values that the text may also mean
    if _DECIMAL_COMMA.fullmatch(text) and not _takes_integers(key):
        numbers.append(text.replace(",", "."))
    if _THOUSANDS.fullmatch(text) and (
        key not in SIZE_KEYS or _LEADING_ZERO.search(text)
    ):
        numbers.append(text.replace(",", ""))
    if numbers:
        readings = [f"{key}={number} for one number" for number in numbers]
        readings += [f"{as_list} for a list"] * (not _LEADING_ZERO.search(text))
        raise ConfigError(
            f"the comma in the override {change[:MAX_SHOWN_CHARS]} is ambiguous: "
            f"write {', or '.join(readings)}"
        )
    return as_list


def _read_rates(key: str, text: str) -> float | list[float]:
    try:
        rates = [parse_bandwidth(item) for item in text.split(",")]
    except ArgumentTypeError as error:
        raise ConfigError(f"{key.strip()}: {error}") from None
    return rates if rates[1:] else rates[0]


def _takes_integers(key: str) -> bool:
    """Return whether a key is known to take integers only, or lists of them."""
    name = key.removeprefix("study.")
    keys = study_keys.all_keys(with_settings=name.startswith(("algorithm", "problem")))
    keys |= {"repeats": (int, 1), "ranks_per_worker": (int, 1)}
    type_, _ = keys.get(name, (Any, None))
    return _is_integer(inspect.type_info(type_))


def _is_integer(info: inspect.Type) -> bool:
    if isinstance(info, inspect.Metadata):
        return _is_integer(info.type)
    if isinstance(info, inspect.CollectionType):
        return _is_integer(info.item_type)
    if isinstance(info, inspect.UnionType):
        return all(_is_integer(x) for x in info.types if x != inspect.NoneType())
    return isinstance(info, inspect.IntType)
