"""Strict validation of TOML tables, rejecting unknown keys and invalid values.

A schema (`Keys`) maps each key name to (type, default), where the default `REQUIRED`
marks a mandatory key. Any type supported by msgspec can be used, and nested structs
correspond to nested tables.
"""

import json
import math
import re
from collections.abc import Callable, Iterable
from functools import cache
from types import UnionType
from typing import Annotated, Any, Literal, get_args, get_origin

import msgspec
from msgspec import inspect

from dsgd_bench.compat.renamed_settings import CODEC_NAMES
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.ranges import LEAST, TINY
from dsgd_bench.spec.source import PINNED

Keys = dict[str, tuple[Any, Any]]
"""Name of a key -> (type, default)."""

ALSO_CALLED = {"gpu": "cuda"}
"""Synonyms to suggest where the closest match by spelling would be the wrong name."""

NOUNS: dict[type[inspect.Type], str] = {
    inspect.BoolType: "true or false",
    inspect.StrType: "a string",
    inspect.IntType: "an integer",
    inspect.FloatType: "a number",
    inspect.DictType: "a table",
}

NAMES = "names"
"""Metadata key for the names that a value of a string type may begin with."""

OWN = "own"
"""Metadata key that marks a string type as also accepting plug-ins."""

SHOWN = 80
"""Maximum number of characters of a value shown in an error message."""

SAYS = "says"
"""Metadata key for the description of a string type in error messages."""

PLUGIN_SETTINGS = (
    "; the settings of a plug-in are its keyword-only arguments (after * in the "
    "signature, or in a @dataclass(kw_only=True)) whose default, if any, is a number, "
    "string, list or dict"
)
"""Explanation that follows an unknown setting of a plug-in."""

REQUIRED = msgspec.NODEFAULT
"""Sentinel default of a mandatory key."""


def keys_of(struct: type[msgspec.Struct]) -> Keys:
    """Return the type and default of each field of a struct."""
    return dict(_keys_of(struct))


@cache  # the trials of a study read the same tables thousands of times
def _keys_of(struct: type[msgspec.Struct]) -> Keys:
    keys: Keys = {}
    for field in msgspec.structs.fields(struct):
        default = field.default
        if field.default_factory is not msgspec.NODEFAULT:
            default = field.default_factory()
        keys[field.name] = (field.type, default)
    return keys


def is_struct(kind: Any) -> bool:
    """Return whether `kind` is a struct type, which is read from a nested table."""
    return isinstance(kind, type) and issubclass(kind, msgspec.Struct)


def is_list(kind: Any) -> bool:
    """Return whether `kind` is a list or variable-length tuple type."""
    return isinstance(_info(kind), inspect.VarTupleType | inspect.ListType)


def one_of(names: Iterable[str]) -> Any:
    """Return a `Literal` type that accepts the given names."""
    literal: Any = Literal
    return literal[tuple(names)]


def one_of_or_own(
    names: Iterable[str], *, arguments: bool = False, empty: bool = False
) -> Any:
    """Return a string type that accepts the given names and pinned plug-in names.

    With `arguments`, colon-separated arguments may follow the name. With `empty`, the
    empty string is also accepted.
    """
    known = tuple(names)
    more = "(:.*)?" if arguments else ""
    pattern = rf"\A(({'|'.join(known)}|{PINNED}){more}{'|' * empty})\Z"
    extra = {NAMES: known, OWN: True}
    return Annotated[str, msgspec.Meta(pattern=pattern, extra=extra)]


def names(kind: Any) -> tuple[str, ...]:
    """Return the names that a type accepts, excluding plug-ins."""
    return _names(_info(kind))


def choose(
    name: str, allowed: Iterable[str], called: str, hint: str = "", note: str = ""
) -> None:
    """Check that a name is one of `allowed`.

    Parameters
    ----------
    name : str
        The name given by the user.
    allowed : iterable of str
        The valid names.
    called : str
        How the error message refers to the name.
    hint : str, optional
        A suggestion to use instead of the closest match in `allowed`.
    note : str, optional
        Appended to the error message.

    Raises
    ------
    ConfigError
        If the name is invalid. The message lists the valid names and the closest match.
    """
    known = list(allowed)
    if name not in known:
        meant = nearest(name, known, hint)
        raise ConfigError(
            f"{called}{meant} does not exist: choose one of {', '.join(known)}{note}"
        )


def nearest(name: Any, known: Iterable[object], hint: str = "") -> str:
    """Return a "did you mean" suffix for a name, or "" if nothing is similar."""
    from difflib import get_close_matches  # ranks never need it

    words = [str(word) for word in known]
    meant = hint or ALSO_CALLED.get(str(name).lower(), "")
    near = get_close_matches(str(name), words, n=1, cutoff=0.5)
    if hint or meant in words:
        near = [meant]
    return f" (did you mean '{near[0]}'?)" if near else ""


def read_value(value: Any, kind: Any, name: str) -> Any:
    """Convert a value to its type, accepting integers where a float is expected.

    Raises
    ------
    ConfigError
        If the value has the wrong type, is out of range, is not finite, or contains a
        NUL character, which is invalid in file names.
    """
    if isinstance(kind, UnionType) and value is not None:  # an optional table
        kind = next(filter(is_struct, get_args(kind)), kind)
    if is_struct(kind):
        return kind(**read_table(value, keys_of(kind), name))
    if isinstance(value, dict) and _has_tables(kind):
        key, table = get_args(kind)
        return {
            read_value(one, key, f"a key of {name}"): read_value(
                value[one], table, f"{name}.{one}"
            )
            for one in value
        }
    info = _info(kind)
    try:
        result = msgspec.convert(value, kind)
    except msgspec.ValidationError:
        result = math.nan
    if _fits(result, _least(info)):
        return result
    if place := _with_nul(value, name):
        raise ConfigError(f"{place} contains a NUL character: remove it")
    least = _least(info)
    if isinstance(value, float) and 0 < value < least:
        raise ConfigError(
            f"{name} is {value!r}, which is too close to 0: use at least {least:g}"
        )
    near = nearest(str(value).partition(":")[0], _names(info)) if _names(info) else ""
    raise ConfigError(f"{name} is {show(value)}{near} but must be {describe(info)}")


def _has_tables(kind: Any) -> bool:
    """Return whether a type is a dict of structs, with keys chosen by the user."""
    return get_origin(kind) is dict and is_struct(get_args(kind)[1])


def read_table(
    table: Any,
    keys: Keys,
    name: str,
    *,
    kind: str = "",
    home: Callable[[str], str] | None = None,
) -> dict[str, Any]:
    """Read all `keys` from a table, filling in defaults.

    Parameters
    ----------
    table : object
        The table as parsed from the file.
    keys : Keys
        The valid keys with their types and defaults.
    name : str
        Dotted name of the table for error messages; empty for the top level.
    kind : str, optional
        The kind of algorithm or problem that determines the valid keys.
    home : callable, optional
        Given an unknown key, returns the dotted name that the user may have meant.

    Raises
    ------
    ConfigError
        If `table` is not a table, has an unknown key, lacks a required key, or has an
        invalid value.
    """
    if not isinstance(table, dict):
        allowed = ", ".join(keys)
        raise ConfigError(f"{name} is {show(table)} but must be a table of {allowed}")
    dot = f"{name}." if name else ""
    owner = f" for {kind}" if kind else ""
    for key in table:
        if key not in keys:
            hint = home(key) if home is not None else ""
            hint = "" if hint == dot + key else hint
            note = PLUGIN_SETTINGS if re.fullmatch(PINNED, kind) else ""
            choose(key, keys, f"the key {dot}{key}{owner}", hint, note)
    values = {}
    for key, (type_, default) in keys.items():
        if key not in table and default is REQUIRED:
            raise ConfigError(f"the key {dot}{key} is missing: give it {_what(type_)}")
        if key not in table and is_struct(type_):
            values[key] = default
        else:
            values[key] = read_value(table.get(key, default), type_, dot + key)
    return values


@cache
def _info(kind: Any) -> inspect.Type:
    return inspect.type_info(kind)


def _fits(value: Any, least: float) -> bool:
    """Return whether all nested floats are finite and all strings are free of NUL.

    Positive floats below `least` also fail the check.
    """
    if isinstance(value, msgspec.Struct):
        return all(
            _fits(getattr(value, key), _least(_info(kind)))
            for key, (kind, _) in keys_of(type(value)).items()
        )
    if isinstance(value, dict):
        return all(_fits(item, least) for pair in value.items() for item in pair)
    if isinstance(value, tuple | list):
        return all(_fits(item, least) for item in value)
    if isinstance(value, str):
        return "\0" not in value
    if not isinstance(value, float):
        return True
    return math.isfinite(value) and (value <= 0 or value >= least)


def _with_nul(value: Any, name: str) -> str:
    """Return the key of the first nested string that contains NUL; empty if none."""
    if isinstance(value, str):
        return name if "\0" in value else ""
    if isinstance(value, dict):
        pairs = value.items()
        found = (_with_nul(k, name) or _with_nul(v, f"{name}.{k}") for k, v in pairs)
        return next(filter(None, found), "")
    if isinstance(value, tuple | list):
        return next(filter(None, (_with_nul(item, name) for item in value)), "")
    return ""


def _least(info: inspect.Type) -> float:
    """Return the smallest positive value that a numeric or container type accepts."""
    if isinstance(info, inspect.Metadata):
        return float((info.extra or {}).get(LEAST) or _least(info.type))
    if isinstance(info, inspect.UnionType):
        return max(map(_least, info.types))
    if isinstance(info, inspect.VarTupleType | inspect.ListType):
        return _least(info.item_type)
    if isinstance(info, inspect.DictType):
        return _least(info.value_type)
    return TINY


def _what(kind: Any) -> str:
    """Describe the valid values of a type, including struct types."""
    if is_struct(kind):
        return f"a table of {', '.join(keys_of(kind))}"
    return describe(inspect.type_info(kind))


def show(value: Any) -> str:
    """Format a value for an error message, truncated to `SHOWN` characters."""
    try:
        said = json.dumps(value, default=str, ensure_ascii=False)
    except ValueError:  # Python limits the number of digits when formatting an int
        said = "a number with thousands of digits"
    return said if len(said) <= SHOWN else f"{said[:SHOWN]}..."


def _names(info: inspect.Type) -> tuple[Any, ...]:
    """Return the names that a type is restricted to; empty for other types."""
    if isinstance(info, inspect.LiteralType):
        values = info.values  # former names are accepted, but not advertised
        return tuple(
            each for each in values if CODEC_NAMES.get(str(each)) not in values
        )
    if isinstance(info, inspect.Metadata):
        return tuple((info.extra or {}).get(NAMES, ()))
    return ()


def describe(info: inspect.Type) -> str:
    """Describe the valid values of a type for an error message."""
    if isinstance(info, inspect.UnionType):
        parts = [t for t in info.types if not isinstance(t, inspect.NoneType)]
        return " or ".join(describe(part) for part in parts)
    if _names(info):
        words = "one of " + ", ".join(str(value) for value in _names(info))
        own = isinstance(info, inspect.Metadata) and OWN in (info.extra or {})
        return f"{words}, or a plug-in as 'file.py:name'" if own else words
    if isinstance(info, inspect.Metadata):
        return _describe_more(info)
    if isinstance(info, inspect.VarTupleType | inspect.ListType):
        most = f" of at most {info.max_length} items" if info.max_length else ""
        return f"a list{most} in which every item is {describe(info.item_type)}"
    if isinstance(info, inspect.IntType | inspect.FloatType):
        return NOUNS[type(info)] + _bounds(info)
    return NOUNS.get(type(info), "a value")


def _describe_more(info: inspect.Metadata) -> str:
    """Describe a type that is annotated with metadata."""
    extra = info.extra or {}
    if SAYS in extra:
        return str(extra[SAYS])
    least = f", at least {extra[LEAST]:g} if not 0" if LEAST in extra else ""
    return describe(info.type) + least


def _bounds(info: inspect.IntType | inspect.FloatType) -> str:
    words = {"gt": "above", "ge": "at least", "lt": "below", "le": "at most"}
    limits = [(word, getattr(info, key)) for key, word in words.items()]
    said = " and ".join(
        f"{word} {limit if isinstance(info, inspect.IntType) else f'{limit:g}'}"
        for word, limit in limits
        if limit is not None
    )
    return f" {said}" if said else ""


def exact(value: float) -> str:
    """Format a float so that it round-trips: "0.1", "1e+06", "0.12345678".

    At most six digits are used if they suffice. Distinct numbers give distinct strings.
    """
    short = f"{value:g}"
    return short if float(short) == value else repr(value).removesuffix(".0")


def nearly(value: float) -> str:
    """Format a computed float like `exact`, hiding rounding error beyond 12 digits."""
    return exact(float(f"{value:.12g}"))
