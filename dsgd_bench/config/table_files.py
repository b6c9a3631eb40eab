"""Study keys whose value is a table: rows written in the study, or a file of rows."""

from contextlib import suppress
from pathlib import Path
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import table_layout, user_table, user_text
from dsgd_bench.spec import table_layouts

LAYOUTS = {
    ("slowdown", "speeds"): table_layouts.SPEEDS,
    ("failures", "events"): table_layouts.EVENTS,
    ("network", "rates"): table_layouts.BANDWIDTHS,
    ("topology", "cables"): table_layouts.LINKS,
}
"""The last two parts of a key -> the layout of its table."""

_files: dict[tuple[str, ...], tuple[Path, int]] = {}
"""The rows of each table file that was read -> its path and modification time."""


def resolve(value: str, folder: Path | None, key: str) -> str | list[str]:
    """Return the rows of the file that `value` names, or `value` if it is a row.

    Parameters
    ----------
    value : str
        A path, or one row of comma-separated cells.
    folder : Path or None
        The folder of the study, where a relative path is looked up first.
    key : str
        The dotted study key; it ends in a key of `LAYOUTS`.

    Raises
    ------
    ConfigError
        If the file is not a valid table, or the row has a Unix timestamp.
    """
    table, name = key.split(".")[-2:]
    layout = LAYOUTS[table, name]
    in_study_folder = (folder or Path()) / value
    path = in_study_folder if user_text.exists(in_study_folder) else Path(value)
    if "," in value and not user_text.exists(path):
        if layout is table_layouts.SPEEDS:
            _reject_timestamp(value, key)
        return value
    try:
        rows = user_table.read(path, layout)
    except ConfigError as error:
        raise ConfigError(f"{key}: {value} {error}") from None
    if path.is_file():  # a pipe cannot be read again
        _files[tuple(rows)] = path.absolute(), path.stat().st_mtime_ns
    return rows


def check_rows(rows: list[Any], key: str) -> None:
    """Raise `ConfigError` if a table's row is written as a list or table of cells."""
    table, name = key.split(".")[-2:]
    for row in rows:
        if not isinstance(row, list | str):
            raise ConfigError(
                f"{key} has {row!r:.40} in place of a row: write each row as one "
                f'string, such as ["{LAYOUTS[table, name].example}"], or give the '
                "name of a file"
            )


def with_file_names(value: Any) -> Any:
    """Return a table or value with the rows of unchanged files replaced by paths."""
    if isinstance(value, dict):
        return {key: with_file_names(item) for key, item in value.items()}
    if not isinstance(value, list):
        return value
    if not value or not all(isinstance(item, str) for item in value):
        return [with_file_names(item) for item in value]
    with suppress(KeyError, OSError):
        path, modified = _files[tuple(value)]
        if path.stat().st_mtime_ns == modified:
            return str(path)
    return value


def _reject_timestamp(row: str, key: str) -> None:
    """Reject a Unix timestamp; the slowdown itself must accept them in old trials."""
    with suppress(ValueError):  # the slowdown reports malformed rows
        if (
            float(row.partition(",")[0].replace(" ", ""))
            > table_layouts.MAX_TIME_SECONDS
        ):
            raise ConfigError(
                f'{key} has "{row[: table_layout.MAX_QUOTED_CHARACTERS]}": write '
                f"{table_layouts.SECONDS.expected}"
            )
