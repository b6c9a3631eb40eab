"""Files that a study names: their content becomes part of its trials.

Own code gets a name that has its text's hash; a file of lines is replaced by them.
"""

from pathlib import Path
from typing import Any

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import table_files
from dsgd_bench.errors import ConfigError
from dsgd_bench.graphs import GRAPHS
from dsgd_bench.problems import PROBLEMS
from dsgd_bench.slowdowns import KINDS
from dsgd_bench.spec import own_code
from dsgd_bench.spec.offers import Offers

TABLES: dict[tuple[str, ...], Offers[Any]] = {
    ("algorithm", "kind"): ALGORITHMS,
    ("problem", "kind"): PROBLEMS,
    ("slowdown", "kind"): KINDS,
}
"""Key -> the table in which its names stand."""


def pinned(value: Any, folder: Path | None, key: tuple[str, ...] = ()) -> Any:
    """Return a table, or a value in it, with all that it names in files pinned.

    Parameters
    ----------
    value : object
        What the study says.
    folder : Path or None
        Where the study lies: relative paths are looked for there first.
    key : tuple of str
        Where the value stands.

    Raises
    ------
    ConfigError
        If code or a file that is named is not there, or is none.
    """
    if isinstance(value, dict):
        return {
            name: pinned(item, folder, (*key, name)) for name, item in value.items()
        }
    if isinstance(value, list):
        return [pinned(item, folder, key) for item in value]
    if not isinstance(value, str):
        return value
    last = tuple(".".join(key).split("."))[-2:]  # exclude.when has dots in its keys
    if last in table_files.LAYOUTS:
        return table_files.resolve(value, folder, ".".join(key))
    table = TABLES.get(last, GRAPHS if key[0] == "algorithm" else None)
    try:
        name = offered(table, value, folder)
        if last in TABLES and name != value:
            TABLES[last][name]  # what cannot be one is refused here
    except ConfigError as error:
        raise ConfigError(f"{'.'.join(key)}: {error}") from None
    return name


def offered(table: Offers[Any] | None, name: str, folder: Path | None = None) -> str:
    """Return the name that trials have for what a user calls `name`.

    It is another one for own code only: for a place where that stands, or a name under
    which an installed package adds it to the table.

    Raises
    ------
    ConfigError
        If code that is named is not there.
    """
    base, colon, more = name.partition(":")
    place = ""
    if table is not None and base and base not in table:
        place = table.installed().get(base, "")
    if not (place or own_code.is_reference(name)):
        return name
    return own_code.pin(f"{place}{colon}{more}" if place else name, folder)
