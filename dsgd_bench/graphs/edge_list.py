"""Graphs read from an edge list.

Each line holds one edge, as ``FROM TO`` or ``FROM TO SHARE``. ``SHARE`` is the fraction
of the sender's push-sum mass that goes along the edge; the sender keeps the remainder.
``#`` begins a comment. A graph is undirected if no line has a share and every edge is
listed in both directions. The line ``undirected`` adds the reverse of every edge.
"""

import ast
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from dsgd_bench.errors import ConfigError
from dsgd_bench.graphs.base import Graph
from dsgd_bench.io import table_layout, user_table, user_text
from dsgd_bench.io.user_numbers import ERROR_VALUES, is_number
from dsgd_bench.io.user_table import InputColumn, InputLayout, InputRow

MAX_FILE_BYTES = 64 * 2**20
"""Maximum size of a graph file in bytes, enough for a few million edges."""

MAX_QUOTED_CHARS = 80
"""Maximum number of characters of a line quoted in an error message."""

UNDIRECTED = "undirected"
"""The line that makes every edge bidirectional."""

_RANK = "a zero-based rank"
EDGE_LAYOUT = InputLayout(
    (
        InputColumn(("from", "source", "v1"), "integer", -math.inf, expected=_RANK),
        InputColumn(("to", "target", "v2"), "integer", -math.inf, expected=_RANK),
        InputColumn(
            ("share", "weight", "v3"),
            expected="a share above 0 and below 1",
            optional=True,
        ),
    ),
    "0,1",
)
"""The columns of an edge list, including the names that networkx and R use."""

PANDAS_HEADERS = {",0,1": ",from,to", ",0,1,2": ",from,to,share"}
"""Default headers that pandas writes for unnamed columns, and their replacements."""

OutEdges = dict[int, float | None]
"""The out-edges of one rank: each target with its share, or None for equal shares."""


def read_edge_list(size: int, *path: str) -> Graph:
    """Edges from a file, one FROM TO [SHARE] per line.

    Raises
    ------
    ConfigError
        If the file is unreadable or has an invalid line. The caller prefixes the
        message with the graph name. Connectivity is not checked here.
    """
    name = ":".join(path)
    lines = user_text.read_export(Path(name), limit=MAX_FILE_BYTES).splitlines()
    declared = [line.strip(' ",;\t').lower() == UNDIRECTED for line in lines]
    lines = ["" if flag else line for line, flag in zip(lines, declared, strict=True)]
    edges = _read_edges(lines, name)
    if not edges and size > 1:
        raise ConfigError("has no edges: write one per line, such as '0 1'")
    edge_list = _EdgeList([{} for _ in range(size)], [0.0] * size)
    for edge in edges:
        _add_record(edge_list, edge, name)
    if any(declared) or _implies_undirected(edge_list, edges):
        for edge in edges:
            sender, target, share = edge.cells
            if int(sender) not in edge_list.rows[int(target)]:
                _add_record(
                    edge_list, edge._replace(cells=[target, sender, share]), name
                )
    rows = [sorted(row.items()) for row in edge_list.rows]
    targets = tuple(tuple(target for target, _ in row) for row in rows)
    shares = tuple(tuple(s for _, s in row if s is not None) for row in rows)
    return Graph("", (targets,), shares if any(shares) else None)


def _read_edges(lines: list[str], name: str) -> list[InputRow]:
    """Return the rows of an edge list, with or without a header."""
    if lines:
        lines = [PANDAS_HEADERS.get(lines[0], lines[0]), *lines[1:]]
    header = user_table.find_header(lines, EDGE_LAYOUT)
    # A comment such as "# to from" does not reorder the columns.
    if header is None or lines[header.line_index].lstrip().startswith("#"):
        records = list(_parse_headerless(lines, name))
    else:
        records = user_table.data_rows(lines, header, EDGE_LAYOUT)
    edges = list(user_table.normalize(records, EDGE_LAYOUT))
    if len(edges) > 1 and all(float(edge.cells[2] or 0) == 1 for edge in edges):
        # All weights are 1: an unweighted graph exported from its adjacency matrix.
        return [edge._replace(cells=[*edge.cells[:2], ""]) for edge in edges]
    return edges


def _parse_headerless(lines: Sequence[str], name: str) -> Iterator[InputRow]:
    for number, line in enumerate(lines, start=1):
        text = _strip_comment(line)
        if table_layout.is_blank(text) or text.lower().startswith("sep="):
            continue
        ends, brace, attributes = text.partition("{")
        cells = table_layout.split_cells(ends.strip(), _detect_separator(ends))
        while cells and not cells[-1]:
            cells.pop()
        if brace:
            cells.append(_parse_weight(brace + attributes))
        all_numeric = all(is_number(cell) or cell[:1] == "#" for cell in cells if cell)
        if not (all_numeric and 2 <= len(cells) <= 3):
            problem = "is not an edge: write FROM TO or FROM TO SHARE, as numbers"
            raise _line_error(name, InputRow(number, text, cells), problem)
        yield InputRow(number, text, [*cells, ""][:3])


def _strip_comment(line: str) -> str:
    """Strip a comment from a line, but keep spreadsheet errors such as ``#N/A``."""
    start = line.find("#", line.rfind("}") + 1 if "{" in line.partition("#")[0] else 0)
    if start < 0:
        return line.strip()
    before, comment = line[:start].strip(), line[start:]
    word = comment.replace(",", " ").replace(";", " ").split()[0].rstrip('"')
    in_cell = before.endswith((",", ";")) or not before
    is_row = in_cell and not table_layout.is_comment(
        comment, _detect_separator(comment)
    )
    return line.strip() if is_row or word in ERROR_VALUES else before


def _detect_separator(text: str) -> str:
    """Detect a row's separator; a comma counts only if it ends the first cell."""
    if ";" in text:
        return ";"
    first, second, *_ = [*text.split(), "", ""]
    return "," if "," in first or second.startswith(",") else " "


def _parse_weight(attributes: str) -> str:
    """Return the weight in a networkx attribute dict, or the text if malformed."""
    if attributes == "{}":
        return ""
    try:
        tree = ast.parse(attributes, mode="eval").body
        if isinstance(tree, ast.Dict):
            for key, value in zip(tree.keys, tree.values, strict=True):
                if isinstance(key, ast.Constant) and key.value in ("share", "weight"):
                    # NumPy 2 prints its scalars as np.float64(0.5).
                    inner = value.args[0] if isinstance(value, ast.Call) else value
                    return str(ast.literal_eval(inner))
            return ""
    except (
        SyntaxError,
        ValueError,
        TypeError,
        IndexError,
        RecursionError,
        MemoryError,
    ):
        pass
    return attributes


@dataclass
class _EdgeList:
    """The edges parsed so far; `share_sums` totals each rank's outgoing shares."""

    rows: list[OutEdges]
    share_sums: list[float]
    has_shares: bool | None = None


def _implies_undirected(edge_list: _EdgeList, edges: Sequence[InputRow]) -> bool:
    """Return whether the edges come from an undirected networkx graph.

    networkx lists each undirected edge once, oriented so that the result is acyclic. A
    valid directed graph is strongly connected and therefore never acyclic.

    Raises
    ------
    ConfigError
        If the edges are acyclic but the file is not in networkx's default format.
    """
    incoming = [0] * len(edge_list.rows)
    for edge in edges:
        incoming[int(edge.cells[1])] += 1
    ordered = [rank for rank, count in enumerate(incoming) if not count]
    for rank in ordered:  # a topological sort, which extends the list
        for target in edge_list.rows[rank]:
            incoming[target] -= 1
            if not incoming[target]:
                ordered.append(target)
    if not edges or len(ordered) < len(incoming):
        return False
    if all(edge.text.endswith("}") for edge in edges):
        return True
    source, sink, _ = edges[0].cells
    raise ConfigError(
        f"has no path from rank {sink} to rank {source}, because each edge is "
        f"listed in one direction only: add the line '{UNDIRECTED}' to the file, or "
        "list the reverse edges"
    )


def _line_error(name: str, edge: InputRow, problem: str) -> ConfigError:
    text = " ".join(edge.text.split())[:MAX_QUOTED_CHARS]
    return ConfigError(f"is invalid at {name}:{edge.line}: '{text}' {problem}")


def _add_record(edge_list: _EdgeList, edge: InputRow, name: str) -> None:
    sender, target, share = edge.cells
    try:
        _add_edge(edge_list, int(float(sender)), int(float(target)), share)
    except ConfigError as error:
        raise _line_error(name, edge, str(error)) from None


def _add_edge(edge_list: _EdgeList, sender: int, target: int, cell: str) -> None:
    """Validate and add an edge; the caller prefixes errors with the offending line."""
    share = float(cell) if cell else None
    last = len(edge_list.rows) - 1
    for rank in (sender, target):
        if not 0 <= rank <= last:
            raise ConfigError(f"names rank {rank:g}: use ranks from 0 to {last}")
    if sender == target:
        raise ConfigError(
            "is a self-loop: remove it, since a rank keeps the share it does not send"
        )
    if target in edge_list.rows[sender]:
        raise ConfigError("is a duplicate edge: remove it")
    if share is not None and not 0 < share < 1:
        raise ConfigError("has an invalid share: use a value above 0 and below 1")
    if edge_list.has_shares not in (None, share is not None):
        raise ConfigError(
            "differs from the lines above: give a share to every edge or to none"
        )
    edge_list.has_shares = share is not None
    edge_list.rows[sender][target] = share
    edge_list.share_sums[sender] += share or 0.0
    if edge_list.share_sums[sender] >= 1:
        raise ConfigError(
            f"leaves no share for rank {sender}: its shares must sum to less than 1"
        )
