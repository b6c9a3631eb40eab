"""Study keys whose value is a table: rows written in the study, or a file of rows."""

from contextlib import suppress
from pathlib import Path

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_table, user_text
from dsgd_bench.spec import table_layouts

LAYOUTS = {
    ("slowdown", "speeds"): table_layouts.SPEEDS,
    ("network", "rates"): table_layouts.BANDWIDTHS,
    ("topology", "cables"): table_layouts.LINKS,
}
"""The last two parts of a key -> the layout of its table."""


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
        return user_table.read(path, layout)
    except ConfigError as error:
        raise ConfigError(f"{key}: {value} {error}") from None


def _reject_timestamp(row: str, key: str) -> None:
    """Reject a Unix timestamp; the slowdown itself must accept them in old trials."""
    with suppress(ValueError):  # the slowdown reports malformed rows
        if (
            float(row.partition(",")[0].replace(" ", ""))
            > table_layouts.MAX_TIME_SECONDS
        ):
            raise ConfigError(
                f'{key} has "{row[: user_table.MAX_QUOTED_CHARACTERS]}": write '
                f"{table_layouts.SECONDS.expected}"
            )
