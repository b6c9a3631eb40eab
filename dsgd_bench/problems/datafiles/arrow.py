"""CSV and Parquet readers: the adapter for PyArrow.

Both read a block of rows at a time into one array per column, so the text of a file is
never in memory as a whole.
"""

import base64
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import table_layout
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.io.table_layout import PADDING, SAMPLE_ROWS, quote
from dsgd_bench.io.user_numbers import AMBIGUOUS, MISSING_VALUES, is_number
from dsgd_bench.problems.datafiles import column_kinds, csv_names, notation, table
from dsgd_bench.problems.datafiles.commented_rows import CommentedRows
from dsgd_bench.problems.datafiles.notation import MarkSurvey, Notation
from dsgd_bench.problems.datafiles.settings import FileSettings
from dsgd_bench.problems.datafiles.table import Column, NumberColumn, Table, TextColumn
from dsgd_bench.problems.datafiles.text_stream import TextFile, reject_other_text

BLOCK_CHARACTERS = 2**19
"""Minimum number of characters of a CSV file that are parsed at a time."""

BLOCK_CHARACTERS_PER_COLUMN = 2**12
"""Wide files have larger blocks, because each column of a block has a fixed cost."""

MAX_BLOCK_CHARACTERS = 2**23
"""Maximum number of characters that are parsed at a time, unless a row is longer."""

BLOCK_COPIES = 12
"""Approximate memory for parsing a block, in multiples of its size."""

BUFFER_BYTES_PER_CELL = 2
"""Limit on the memory for parsing a wide file: half of the resulting float32 array."""

BATCH_ROWS = 2**14
"""Number of rows of a Parquet column that are read at a time."""

MAX_TEXTS = 5000
"""Maximum number of distinct cells of a CSV column that are kept as text."""

MAX_NOTES = 30
"""Maximum number of lines below a table that do not have its columns."""

END_OF_BLOCK = "\0"
"""A line that is appended to a block, and is a row unless a quote is open."""

ABSENT = "(?i)^(?:{}|{})$".format(
    "|".join(map(re.escape, sorted(MISSING_VALUES))), notation.PLACEHOLDER.pattern
)
"""`notation.is_absent` as a regular expression."""

Block = tuple[int, list[Any]]
"""The index of a block's first row among the samples, and its cells by column."""


def read_csv(
    path: Path, settings: FileSettings, omitted: NDArray[np.intp] | None = None
) -> Table:
    """Read a CSV file, without the `omitted` rows of an earlier reading.

    Raises
    ------
    ConfigError
        If the file cannot be read, is too large, is ambiguous, or has an invalid row.
    """
    rows = _CsvRows(TextFile.scan(path, settings.encoding), settings, omitted)
    names = table.without_index(rows.names, settings)
    features, label = table.select_columns(names, settings)
    used = [*features, label]
    forced = {k for k in used if names[k] in settings.categorical}
    if settings.decimal == "auto":
        marks = _survey_marks(rows, [k for k in used if k not in forced])
    else:
        marks = notation.declared_notation(settings.decimal)
    readers = {
        k: _ColumnReader(
            names[k], rows, marks, is_label=k == label, is_categorical=k in forced
        )
        for k in used
    }
    pending, captions = used, dict[int, str]()
    while pending:  # a second pass reads the columns that changed their kind
        for start, cells in rows.blocks():
            for k in pending:
                readers[k].add(start, cells[k])
            for k in range(len(names)) if pending is used else ():
                if k not in readers or not readers[k].has_only_numbers:
                    _add_captions(captions, start, cells[k])
        pending = [k for k in pending if readers[k].restart()]
    pa.default_memory_pool().release_unused()
    obstacles = tuple(filter(None, (readers[k].obstacle for k in used)))
    if readers[label].obstacle:
        raise table.join_obstacles(obstacles)
    unusable = [(names[k], readers[k].omission) for k in used if readers[k].omission]
    columns = [readers[k].finish() for k in used if not readers[k].has_given_up]
    stored = ["column1" if rows.has_index else rows.names[0], *rows.names[1:]]
    return Table(
        columns[:-1],
        columns[-1],
        rows.locate,
        marks,
        origin=table.Origin(
            rows.describe(),
            table.ignored_columns(stored, names, settings),
            BLOCK_COPIES * rows.block_characters,
            assumptions=rows.list_assumptions(),
            unusable=tuple(unusable),
            obstacles=obstacles,
            captions=captions,
        ),
    )


def _add_captions(captions: dict[int, str], start: int, cells: Any) -> None:
    """Add the cells that may name a row of totals; the first of a row is kept."""
    for index in np.flatnonzero(_matches(cells, column_kinds.CAPTION)).tolist():
        captions.setdefault(start + index, cells[index].as_py())


class _CsvRows:
    """The samples of a CSV file, without blank rows, comments and repeated headers."""

    def __init__(
        self, file: TextFile, settings: FileSettings, omitted: NDArray[np.intp] | None
    ) -> None:
        with file.reader() as text:
            head = text.read_lines(table_layout.SAMPLE_CHARACTERS)
        reject_other_text(head)
        header = None if isinstance(settings.header, str) else settings.header
        self.file, self.count = file, 0
        self.layout = table_layout.detect_layout(head, settings.separator, header)
        self.names = csv_names.column_names(self.layout)
        first_cells = (row.cells[0] for row in self.layout.sample)
        self.has_index = not self.names[0] and any(first_cells)
        wide = min(BLOCK_CHARACTERS_PER_COLUMN * len(self.names), MAX_BLOCK_CHARACTERS)
        affordable = BUFFER_BYTES_PER_CELL * file.max_lines * len(self.names)
        self.block_characters = max(
            BLOCK_CHARACTERS, min(wide, affordable // BLOCK_COPIES)
        )
        self._drops_headers = csv_names.is_header_distinct(self.layout)
        self._skipped: list[NDArray[np.intp]] = []
        self._repeated_headers = 0
        self._omitted, self._candidates = omitted, 0
        self._notes: list[tuple[ConfigError, str]] = []
        self.comments = CommentedRows(self.layout)

    def describe(self) -> str:
        layout, repeats = self.layout, self._repeated_headers
        header = "header in a comment" if layout.header else "no header"
        if layout.header_row:
            header = f"header in row {layout.header_row}"
        header += f" and {repeats} more" * (repeats > 0)
        return (
            f"CSV in {self.file.encoding.upper()}, "
            f"separator {quote(layout.separator)}, {header}, "
            f"samples from row {layout.sample[0].number}"
        )

    def list_assumptions(self) -> tuple[str, ...]:
        """Describe the choices about notes and comments, after the last block."""
        assumptions: tuple[str, ...] = ()
        if self._notes:
            _, text = self._notes[0]
            assumptions += (f"left out the notes below the table, from {quote(text)}",)
        return assumptions + self.comments.list_assumptions()

    def locate(self, index: int) -> str:
        """Describe the row of a sample that has been read."""
        skipped = np.concatenate(self._skipped)
        before = np.searchsorted(skipped - np.arange(len(skipped)), index, "right")
        return f"row {self.layout.sample[0].number + index + before}"

    def blocks(self) -> Iterator[Block]:
        """Read the file from its beginning, and yield the stripped cells."""
        self.count, self._skipped, self._repeated_headers = 0, [], 0
        self._candidates, self._notes = 0, []
        self.comments = CommentedRows(self.layout)
        position, skip = 0, self.layout.sample[0].start
        with self.file.reader() as stream:
            text = stream.read_lines(skip)
            while len(text) <= skip and (more := stream.read_lines(0)):
                text += more
            text = text[skip:]
            while text := text + stream.read_lines(self.block_characters):
                first = self.layout.sample[0].number + position
                while (parsed := self._split_block(text, first)) is None:
                    if not (more := stream.read_lines(len(text))):
                        rows = table_layout.count_rows(text, self.layout.separator)
                        raise ConfigError(
                            f"has a quote at row {first + rows - 1} that is never "
                            "closed: close or remove it"
                        )
                    text += more
                text, (columns, kept) = "", self._select_samples(*parsed, first)
                self._skipped.append(position + np.flatnonzero(~kept))
                start, position = self.count, position + len(kept)
                self.count += len(columns[0])
                if self.count > start:
                    yield start, columns

    def _split_block(
        self, text: str, first: int
    ) -> tuple[list[Any], NDArray[np.bool_], list[Any]] | None:
        """Call `_split_cells` on a text without its commented rows."""
        remaining, commented = self.comments.remove(text)
        if parsed := _split_cells(remaining, self, first):
            self.comments.record(commented)
        return parsed

    def _select_samples(
        self, columns: list[Any], kept: NDArray[np.bool_], notes: list[Any], first: int
    ) -> tuple[list[Any], NDArray[np.bool_]]:
        """Remove blank rows and headers; `kept` marks the rows that `columns` hold."""
        header = self.layout.header
        columns = [pc.utf8_trim(column, PADDING) for column in columns]
        keep = np.zeros(len(columns[0]), bool)
        for k, column in enumerate(columns):
            unnamed = k and not (self.names[k] or header[k : k + 1] > [""])
            if keep.all() and not unnamed:
                continue
            keep |= (filled := _to_numpy(pc.binary_length(column), np.int32) > 0)
            if unnamed and filled.any():
                row = first + np.flatnonzero(kept)[filled.argmax()]
                raise ConfigError(
                    f"has a value at row {row} in column {k + 1}, which has no name: "
                    "name the column or remove the value"
                )
        repeated = keep & self._drops_headers
        for column, name in zip(columns, header, strict=False):
            if repeated.any():
                repeated &= _matches(column, f"^{re.escape(name)}$")
        self._repeated_headers += int(repeated.sum())
        keep &= ~repeated
        self._add_notes(notes, np.flatnonzero(kept)[keep], first)
        if self._omitted is not None:
            indices = self._candidates + np.cumsum(keep) - 1
            self._candidates += int(keep.sum())
            keep &= ~np.isin(indices, self._omitted)
        kept[kept.copy()] = keep
        if not keep.all():
            bits = pa.py_buffer(np.packbits(keep, bitorder="little"))
            mask = pa.Array.from_buffers(pa.bool_(), len(keep), [None, bits])
            columns = [column.filter(mask) for column in columns]
        return columns, kept

    def _add_notes(
        self, notes: list[Any], samples: NDArray[np.intp], first: int
    ) -> None:
        """Record a block's rows of another width, which no sample may follow."""
        if self._notes and samples.size:
            raise self._notes[0][0]
        for note in notes:
            error = _ragged_error(note, first, self.layout.separator)
            is_followed = samples.size and samples[-1] >= note.number
            if is_followed or len(self._notes) == MAX_NOTES:
                raise self._notes[0][0] if self._notes else error
            self._notes.append((error, note.text))


def _split_cells(
    text: str, rows: _CsvRows, first: int
) -> tuple[list[Any], NDArray[np.bool_], list[Any]] | None:
    """Return columns of text, their rows, and any notes; None if a quote is open."""
    from pyarrow import csv

    separator, names = rows.layout.separator, table.default_names(len(rows.names))
    if separator == " ":
        text = re.sub(r"(?m)^ +| +$| +(?= )", "", text)
    content, others = (text + END_OF_BLOCK).encode(), list[Any]()

    def skip_other_width(row: Any) -> str:
        others.append(row)
        return "skip"

    try:
        parsed = csv.read_csv(
            pa.BufferReader(content),
            csv.ReadOptions(
                column_names=names, use_threads=False, block_size=len(content) + 1
            ),
            csv.ParseOptions(
                delimiter=separator,
                newlines_in_values=True,
                ignore_empty_lines=False,
                invalid_row_handler=skip_other_width,
            ),
            csv.ConvertOptions(column_types=dict.fromkeys(names, pa.string())),
        )
    except (pa.ArrowException, OverflowError) as error:
        raise _damaged(error) from None
    if not others or others.pop().text != END_OF_BLOCK:
        return None
    kept = np.ones(len(parsed) + len(others), bool)
    if text.count("\n") > len(kept):
        _check_multiline_cells(text, separator, first)
    notes = []
    for row in others:
        line, kept[row.number - 1] = row.text, False
        if table_layout.is_blank(line) or table_layout.is_comment(line, separator):
            continue
        if not _may_be_note(line, separator):
            raise _ragged_error(row, first, separator)
        notes.append(row)
    return [column.combine_chunks() for column in parsed.columns], kept, notes


def _may_be_note(line: str, separator: str) -> bool:
    """Return whether a line is prose or a total, as opposed to a damaged sample."""
    if "\n" in line:
        return line.startswith('"') and line.endswith('"') and line.count('"') == 2
    first, *others = table_layout.split_cells(line, separator)
    is_rule = not line.strip("-=_*")
    if is_rule or ": " in first or column_kinds.is_plain_caption(first):
        return True
    words = line if separator == " " else first
    is_prose = " " in words.strip() or not others
    has_number = any(map(is_number, [first, *others]))
    return is_prose and any(map(str.isalpha, first)) and not has_number


def _check_multiline_cells(text: str, separator: str, first: int) -> None:
    """Reject a stray quote that joins all rows up to the next one into a cell."""
    ends = re.escape(separator) + r"\n"
    for cell in re.finditer(rf'(?<![^{ends}])"(?:[^"]++|"")*+"( *+[^{ends}])?', text):
        if cell[1] and (lines := cell[0].count("\n")):
            row = first + table_layout.count_rows(
                text[: cell.start()] + "\n", separator
            )
            raise ConfigError(
                f"has a quote at row {row - 1} that joins {lines + 1} lines into one "
                "cell: remove it, or quote the whole cell and double the quotes in it"
            )


def _ragged_error(row: Any, first: int, separator: str) -> ConfigError:
    return ConfigError(
        f"has {pluralize(row.actual_columns, 'cell')} at row "
        f"{first + row.number - 1} ({quote(row.text)}), but {row.expected_columns} "
        f"columns: write one value per column and quote text with {quote(separator)}, "
        "or set problem.separator, or problem.header to the row of the header"
    )


def _damaged(error: Exception) -> ConfigError:
    cause = str(error).partition("\n")[0][:200]
    return ConfigError(f"cannot be read ({cause}): export or copy it again")


def _survey_marks(rows: _CsvRows, columns: Sequence[int]) -> Notation:
    """Read on until a number shows the decimal mark, usually in the first rows."""
    survey = MarkSurvey(rows.layout.separator)
    ambiguous, integer = f"^(?:{AMBIGUOUS.pattern})$", "^[-+]?[0-9]+$"
    for start, block in rows.blocks():
        for k in columns:
            cells = block[k]
            if survey.format.grouped or not _has_marks(cells):
                if not survey.format.decimal and _matches(cells[:1], integer)[0]:
                    survey.add(rows.names[k], ["0"], str)
                continue
            if notation.holds_numbers(cells[:SAMPLE_ROWS].to_pylist()):
                kinds = _matches(cells, ambiguous) + 2 * _matches(cells, integer)
                kinds[(kinds == 1) & _matches(cells, "0$")] = 3
                # One integer and two ambiguous cells stand for all the others.
                firsts = [np.flatnonzero(kinds == kind)[:1] for kind in (1, 2, 3)]
                is_present = ~_matches(cells, ABSENT)
                others = np.flatnonzero((kinds == 0) & is_present)[:SAMPLE_ROWS]
                picked = np.sort(np.concatenate([others, *firsts]))
                shown = [cells[int(index)].as_py() for index in picked]
                survey.add(rows.names[k], shown, partial(_locate, rows, start + picked))
        if survey.format.decimal:
            break
    return survey.conclude()


def _locate(rows: _CsvRows, indices: NDArray[np.intp], k: int) -> str:
    return rows.locate(int(indices[k]))


def _has_marks(cells: Any, marks: bytes = b".,") -> bool:
    """Return whether any cell of an unsliced array has one of these characters."""
    content = (cells.buffers()[2] or pa.py_buffer(b"")).to_pybytes()
    end = np.frombuffer(cells.buffers()[1], np.int32)[len(cells)]
    return any(content.find(mark, 0, end) >= 0 for mark in marks)


def _matches(cells: Any, pattern: str) -> NDArray[np.bool_]:
    found = pc.match_substring_regex(cells, pattern).cast(pa.uint8())
    return _to_numpy(found, np.uint8).view(bool)


def _find_nulls(cells: Any) -> NDArray[np.bool_]:
    return _to_numpy(cells.is_null().cast(pa.uint8()), np.uint8).view(bool)


class _Texts:
    """The distinct texts of a column, numbered in the order of their appearance."""

    def __init__(self) -> None:
        self.codes: dict[str, int] = {}

    def encode(self, cells: Any) -> NDArray[np.int32]:
        """Return the codes of the cells of a text or dictionary array."""
        encoded = (
            cells if pa.types.is_dictionary(cells.type) else cells.dictionary_encode()
        )
        indices = _to_numpy(encoded.indices.cast(pa.int32()), np.int32)
        null = len(encoded.dictionary)
        if encoded.null_count:
            indices = np.where(_find_nulls(encoded), null, indices)
        known = np.zeros(null + 1, np.int32)
        for index in np.unique(indices).tolist():
            text = "" if index == null else encoded.dictionary[index].as_py()
            known[index] = self.codes.setdefault(text, len(self.codes))
        return known.take(indices)


class _ColumnReader:
    """Collects the blocks of a CSV column as numbers, or as text if some are not.

    A column of text with more than `MAX_TEXTS` values is of use only as numbers. If a
    column turns out to be of the other kind after its first block, it is read again.

    Attributes
    ----------
    omission, obstacle : str
        If it is of neither kind, the reason to leave it out, or else its error.
    """

    def __init__(
        self,
        name: str,
        rows: _CsvRows,
        marks: Notation,
        *,
        is_label: bool,
        is_categorical: bool,
    ) -> None:
        self._name, self._rows, self._marks = name, rows, marks
        self._is_label, self._is_categorical = is_label, is_categorical
        self.omission = self.obstacle = self._number_error = self._text_kind = ""
        self._too_many_texts = self._failed = False
        self._begin(as_text=is_label or is_categorical)

    @property
    def has_given_up(self) -> bool:
        """Whether the column can be stored neither as numbers nor as text."""
        return bool(self.omission or self.obstacle)

    @property
    def has_only_numbers(self) -> bool:
        """Whether all cells so far were stored as numbers."""
        return not (self._texts or self._failed)

    def _begin(self, *, as_text: bool) -> None:
        self._texts, self._failed = _Texts() if as_text else None, False
        dtype = np.int16 if as_text else np.float64
        self._values = table.allocate(self._rows.file.max_lines, dtype)

    def add(self, start: int, cells: Any) -> None:
        """Store the cells of the samples from index `start` on."""
        if self._failed:
            return
        try:
            values = (
                self._texts.encode(cells)
                if self._texts
                else self._convert(start, cells)
            )
        except ConfigError as error:
            self._number_error, self._failed = str(error), True
            self._text_kind = _classify_text(cells)
            if not start and self.restart():
                self.add(start, cells)
            return
        self._values[start : start + len(values)] = values
        if self._texts and len(self._texts.codes) > MAX_TEXTS:
            self._too_many_texts = self._failed = True

    def restart(self) -> bool:
        """Change the kind after a failed pass; return whether to read it again."""
        if not (self._failed or self._texts or self._too_many_texts):
            # Without any number, a placeholder such as "--" is a category.
            self._failed = bool(np.isnan(self._values[: self._rows.count]).all())
        if not self._failed:
            return False
        if self._too_many_texts and (self._number_error or self._is_categorical):
            self._give_up()
            return False
        self._begin(as_text=not self._texts)
        return True

    def finish(self) -> Column:
        """Return the column, which then owns the array."""
        values = self._values[: self._rows.count]
        if self._texts:
            return TextColumn(self._name, [*self._texts.codes], values)
        return NumberColumn(self._name, values)

    def _give_up(self) -> None:
        too_many = (
            f"has more than {MAX_TEXTS} distinct values in column {quote(self._name)}, "
            "too many for categories"
        )
        if self._is_categorical:
            self.obstacle = f"{too_many}: remove it from problem.categorical"
        elif not self._text_kind:
            self.obstacle = self._number_error
        elif self._is_label:
            self.obstacle = f"{too_many}: set problem.label to another column"
        else:
            self.omission = self._text_kind

    def _convert(self, start: int, cells: Any) -> NDArray[np.float64]:
        plain, comma = cells, self._marks.format.decimal == ","
        if not (comma and _has_marks(cells, b".")):
            if comma:
                plain = pc.replace_substring(cells, ",", ".")
            with suppress(pa.ArrowInvalid):
                return _to_numpy(plain.cast(pa.float64()), np.float64)
            with suppress(pa.ArrowInvalid):
                plain = pc.replace_substring_regex(plain, ABSENT, "nan")
                return _to_numpy(plain.cast(pa.float64()), np.float64)
        encoded = cells.dictionary_encode()
        codes = _to_numpy(encoded.indices, np.int32)

        def locate(code: int) -> str:
            return self._rows.locate(start + int((codes == code).argmax()))

        texts = encoded.dictionary.to_pylist()
        values = self._marks.convert(self._name, texts, locate, is_label=self._is_label)
        return values.take(codes)


def _classify_text(cells: Any) -> str:
    """Return the reason to leave out cells that rarely repeat; "" for measurements."""
    present = cells.filter(pc.invert(pc.match_substring_regex(cells, ABSENT)))
    sample = present[: 10 * SAMPLE_ROWS].to_pylist()
    if notation.holds_numbers(sample) and not column_kinds.are_codes(sample):
        return ""
    is_dates = column_kinds.are_dates(sample)
    return column_kinds.DATES if is_dates else column_kinds.RARE_TEXT


def _to_numpy(array: Any, dtype: type[np.generic]) -> NDArray[Any]:
    """Return a view of an array, ignoring nulls; `to_numpy` would import pandas."""
    values = np.frombuffer(array.buffers()[1] or b"", dtype, array.offset + len(array))
    return values[array.offset :]


def read_parquet(stream: BinaryIO, settings: FileSettings) -> Table:
    """Read a Parquet file, without the index that pandas may have stored in it.

    Raises
    ------
    ConfigError
        If the file is damaged or too large, or the label has an unusable type.
    """
    from pyarrow import parquet

    try:
        metadata = parquet.read_metadata(stream)
        schema = metadata.schema.to_arrow_schema()
        index = (schema.pandas_metadata or {}).get("index_columns", [])
        wanted = settings.label, *settings.drop, *settings.categorical
        stored = ["" if n in index and n not in wanted else n for n in schema.names]
        names = table.without_index(stored, settings)
        features, label = table.select_columns(names, settings)
        used = [names[k] for k in (*features, label)]
        for name in used:
            if names.count(name) > 1:
                raise ConfigError(f"has two columns named {quote(name)}: rename one")
        groups = [*map(metadata.row_group, range(metadata.num_row_groups))]
        table.check_unpacked_size(sum(group.total_byte_size for group in groups))
        # Run-length encoding hides the size of the values.
        table.check_unpacked_size(4 * metadata.num_rows * len(used))
        chunks = [group.column(k) for group in groups for k in range(group.num_columns)]
        # As dictionaries, repeated texts take no more memory than in the file, but
        # PyArrow cannot read the delta encodings that way.
        delta = {c.path_in_schema for c in chunks if "DELTA" in " ".join(c.encodings)}
        texts = [n for n in used if _is_text(schema.field(n).type) and n not in delta]
        file = parquet.ParquetFile(stream, read_dictionary=texts, buffer_size=2**20)
        columns, unusable, obstacles = _read_columns(file, used)
        declared = _declared_categorical(metadata.metadata or {}, schema)
    except (pa.ArrowException, OSError, ValueError, KeyError) as error:
        raise _damaged(error) from None
    pa.default_memory_pool().release_unused()
    ignored = table.ignored_columns(schema.names, names, settings)
    origin = table.Origin(
        "Parquet",
        ignored,
        BLOCK_COPIES * 2**20,
        categorical=declared,
        unusable=tuple(unusable),
        obstacles=tuple(obstacles),
        captions=_find_captions(columns),
    )
    return Table(columns[:-1], columns[-1], origin=origin)


def _find_captions(columns: Sequence[Column]) -> dict[int, str]:
    """Return `Origin.captions` for the columns of a Parquet file."""
    captions: dict[int, str] = {}
    search = re.compile(column_kinds.CAPTION).search
    for column in columns:
        if isinstance(column, TextColumn):
            is_caption = np.array([bool(search(text)) for text in column.texts], bool)
            for row in np.flatnonzero(is_caption[column.codes]).tolist():
                captions.setdefault(row, column.texts[column.codes[row]])
    return captions


def _declared_categorical(metadata: dict[bytes, bytes], schema: Any) -> tuple[str, ...]:
    """Return the names of the columns that pandas or Arrow stored as categories."""
    described = (schema.pandas_metadata or {}).get("columns", [])
    names = [str(c["name"]) for c in described if c["pandas_type"] == "categorical"]
    if stored := metadata.get(b"ARROW:schema"):  # PyArrow restores only text as such
        schema = pa.ipc.read_schema(pa.py_buffer(base64.b64decode(stored)))
    return *names, *(f.name for f in schema if pa.types.is_dictionary(f.type))


def _is_text(kind: Any) -> bool:
    return str(kind) in ("string", "large_string", "string_view")


def _read_columns(
    file: Any, names: Sequence[str]
) -> tuple[list[Column], list[tuple[str, str]], list[str]]:
    """Return the columns up to the label, `Origin.unusable` and `Origin.obstacles`."""
    types = pa.types
    numeric = types.is_integer, types.is_floating, types.is_decimal, types.is_boolean
    columns, unusable, obstacles = [], [], list[str]()
    for name in names:
        kind = file.schema_arrow.field(name).type
        kind = kind.value_type if types.is_dictionary(kind) else kind
        fault = (
            f"has the type {quote(str(kind))} in column {quote(name)}: convert the "
            "column to numbers or text"
        )
        if _is_text(kind) or types.is_null(kind) or any(t(kind) for t in numeric):
            columns.append(_read_column(file, name, kind))
        elif name == names[-1]:
            raise table.join_obstacles([f"{fault}, or set problem.label", *obstacles])
        elif types.is_date(kind) or types.is_timestamp(kind) or types.is_time(kind):
            unusable.append((name, column_kinds.DATES))
        else:
            obstacles.append(f"{fault}, or add it to problem.drop")
    return columns, unusable, obstacles


def _read_column(file: Any, name: str, kind: Any) -> Column:
    types = pa.types
    texts, end = _Texts() if _is_text(kind) else None, 0
    # Identifiers with 64 bits would be rounded as floats.
    number = np.int64 if types.is_int64(kind) else np.float64
    values = table.allocate(file.metadata.num_rows, np.int32 if texts else number)
    for batch in file.iter_batches(BATCH_ROWS, columns=[name], use_threads=False):
        cells = batch.column(name)
        if cells.null_count and not texts:
            number, values = np.float64, values.astype(np.float64, copy=False)
        part = values[end : (end := end + len(cells))]
        if not texts:
            cast = cells.cast(pa.from_numpy_dtype(number), safe=False)
            part[:] = _to_numpy(cast, number)
            if cells.null_count:
                part[_find_nulls(cells)] = np.nan
        elif types.is_dictionary(cells.type):
            part[:] = texts.encode(cells)
        else:
            part[:] = texts.encode(cells.cast(pa.large_string()))
    if texts:
        return TextColumn(name, [*texts.codes], values[:end])
    return NumberColumn(name, values[:end])
