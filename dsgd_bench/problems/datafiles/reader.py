"""Reading of a data file of any format into training and held-out samples."""

import io
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np

from dsgd_bench.arrays import rng
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import formats
from dsgd_bench.problems.datafiles import (
    cleaning,
    columns,
    outliers,
    reading,
    samples,
    summary_rows,
    table,
    text_stream,
)
from dsgd_bench.problems.datafiles.detection import Format
from dsgd_bench.problems.datafiles.settings import (
    DOUBTFUL_TOTALS_REVISION,
    TOTALS_REVISION,
    FileSettings,
    Reading,
)
from dsgd_bench.problems.datafiles.table import Column, NumberColumn, Table, TextColumn


def read_samples(
    path: Path, kind: Format, settings: FileSettings, dtype: np.dtype[Any], divisor: int
) -> tuple[samples.LabeledSamples, int, Reading]:
    """Return the samples of a file, how many are for training, and how they were read.

    Unless the file has a test set, one in `divisor` rows is held out. The choice is
    random but always the same, so the file may be sorted by label.

    Raises
    ------
    ConfigError
        If the file is invalid. The message is meant to follow the file name.
    FormatError
        If a LIBSVM file is invalid.
    """
    content = _read_columns(path, kind, settings, dtype)
    parsed, origin = [*content.features, content.label], content.origin
    summary = reading.summarize(content, kind)
    described = reading.describe_columns(content)
    assumptions = reading.list_assumptions(content, settings)
    rows, held_out = content.rows, content.test_rows or content.rows // divisor or 1
    if content.test_rows:
        order = np.arange(rows)
    else:
        order = np.roll(rng.generator(0, "held out").permutation(rows), -held_out)
    del content  # so that `encode` can free the columns
    source_bytes = reading.column_bytes(parsed)
    standardize = settings.scaling == "standard" or (
        settings.scaling != "none" and kind != "libsvm"
    )
    training = rows - held_out
    for index in range(len(parsed)):
        parsed[index] = cleaning.fill_missing(parsed[index], order[:training])
    encoded = samples.encode(parsed, order, training, dtype, standardize=standardize)
    peak = reading.peak_bytes(kind, source_bytes, encoded) + origin.buffer_bytes
    libraries = reading.LIBRARY_BYTES.get(kind, 0)
    record = Reading(summary, described, peak, libraries, origin.revision, assumptions)
    return encoded, training, record


def _read_columns(
    path: Path, kind: Format, settings: FileSettings, dtype: np.dtype[Any]
) -> Table:
    """Return a table whose columns are numbers or sorted categories."""
    has_dialect = settings.separator or settings.header != "auto"
    if kind != "csv" and (has_dialect or settings.encoding != FileSettings.encoding):
        raise ConfigError(
            "is not a CSV file: remove problem.separator, problem.header and "
            "problem.encoding"
        )
    if kind == "libsvm":
        return _read_libsvm(path, settings, dtype)
    content = _read_table(path, kind, settings)
    if content.rows < 2:
        raise ConfigError("has fewer than two samples: add one row for each sample")
    if kind in ("csv", "parquet") and settings.totals != "keep":
        content = _clean_without_summaries(content, path, kind, settings)
    else:
        content = _clean(content, settings)
    if settings.scaling == "trimmed":
        content = outliers.trim(content)
    return content


def _clean(content: Table, settings: FileSettings) -> Table:
    content = columns.select_declared_categories(content, settings)
    if content.notation is None:
        content = replace(content, notation=columns.find_notation(content, settings))
    return cleaning.clean_table(content, settings)


def _clean_without_summaries(
    content: Table, path: Path, kind: Format, settings: FileSettings
) -> Table:
    """Return a cleaned table, as if its totals and notes had not been in the file."""
    from dsgd_bench.problems.datafiles import arrow

    found = summary_rows.find(content, drops_doubtful=settings.totals == "drop")
    if not found.rows.size:
        return _clean(content, settings).with_notes(found.notes)
    if kind == "csv":  # a caption may have turned a column of numbers into text
        content = arrow.read_csv(path, settings, found.rows)
    else:
        kept = np.delete(np.arange(content.rows), found.rows)
        content = cleaning.select_rows(content, kept)
    cleaned = _clean(content, settings).with_notes(found.notes)
    revision = DOUBTFUL_TOTALS_REVISION if found.has_doubt else TOTALS_REVISION
    return replace(cleaned, origin=replace(cleaned.origin, revision=revision))


def _read_table(path: Path, kind: Format, settings: FileSettings) -> Table:
    if kind in ("npy", "npz"):
        from dsgd_bench.problems.datafiles import numpy_files

        read = numpy_files.read_npy if kind == "npy" else numpy_files.read_npz
        with text_stream.open_binary(path) as stream:
            return read(_seekable(stream), settings)
    try:
        from dsgd_bench.problems.datafiles import arrow

        if kind == "csv":
            return arrow.read_csv(path, settings)
        with text_stream.open_binary(path) as stream:
            return arrow.read_parquet(_seekable(stream), settings)
    except ImportError as error:
        raise ConfigError(
            f"is read with PyArrow, which cannot be loaded ({error}): "
            "pip install pyarrow"
        ) from None


def _seekable(stream: BinaryIO) -> BinaryIO:
    """Return a file as it is, or in memory if it is compressed and so slow to seek."""
    if not isinstance(stream, io.BufferedReader):
        unpacked = io.BytesIO()
        unpacked.writelines(text_stream.read_chunks(stream))
        stream = unpacked
    if not stream.seek(0, io.SEEK_END):
        raise ConfigError("is empty: save or copy it again")
    stream.seek(0)
    return stream


def _read_libsvm(path: Path, settings: FileSettings, dtype: np.dtype[Any]) -> Table:
    """Read a LIBSVM file, in which any number of integer labels are classes."""
    rows, targets = formats.read_libsvm_rows(path, dtype)
    table.reject_column_settings(settings, "a LIBSVM file")
    if settings.decimal == ",":
        raise ConfigError(
            "is a LIBSVM file, with decimal points: remove problem.decimal"
        )
    values, codes = np.unique(targets, return_inverse=True)
    if len(values) < 2:
        raise formats.FormatError(
            f"{path} has {len(values)} class, expected two or more"
        )
    integers = (values == np.rint(values)).all()
    label: Column = NumberColumn("label", targets)
    if settings.task == "classification" or (settings.task == "auto" and integers):
        label = TextColumn("label", columns.class_names(values), codes)
    return Table([NumberColumn("x", rows)], label, origin=table.Origin(has_label=True))
