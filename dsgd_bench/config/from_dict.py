"""Conversion of studies given as Python dictionaries to the types that TOML yields."""

from collections.abc import Mapping
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.spec.schema import format_value


def to_tables(source: Mapping[str, Any]) -> dict[str, Any]:
    """Return nested dictionaries with the types that a TOML file would produce.

    Values with no TOML equivalent are left unchanged, to be rejected during validation.

    Raises
    ------
    ConfigError
        If a key is not a string, or the tables are nested too deeply.
    """
    try:
        table: dict[str, Any] = to_builtins(source)
    except RecursionError:
        raise ConfigError(
            "a table contains itself or is nested too deeply: remove the cycle"
        ) from None
    return user_text.check_nesting(table)


def check_name(name: object) -> None:
    """Check that a study name can be used as a directory name.

    Raises
    ------
    ConfigError
        If the name is not a string, consists only of dots, or contains "/" or NUL.
    """
    if not isinstance(name, str) or not name.strip(".") or set(name) & set("/\0"):
        raise ConfigError(
            f"the study name {format_value(name)} cannot be used for its results "
            "folder: choose a valid folder name"
        )


def to_builtins(value: Any) -> Any:
    """Convert NumPy values, tuples and ranges to built-in numbers and lists.

    Raises
    ------
    ConfigError
        If a key of a table is not a string.
    """
    if isinstance(value, Mapping):
        for key in value:
            if not isinstance(key, str):
                raise ConfigError(
                    f"the key {format_value(key)} is not a string: quote it"
                )
        return {key: to_builtins(item) for key, item in value.items()}
    if isinstance(value, list | tuple | range):
        return [to_builtins(item) for item in value]
    return to_builtins(value.tolist()) if hasattr(value, "tolist") else value
