"""Syntax trees of source files, parsed once for all the tests that inspect them."""

import ast
import gc
from functools import cache
from pathlib import Path

from dsgd_bench.host.garbage import collection_paused


@cache
def parse_file(path: Path) -> ast.Module:
    with collection_paused():
        tree = ast.parse(path.read_text(encoding="utf-8"), filename=path)
        gc.freeze()  # or every later collection would scan a million cached nodes
    return tree


@cache
def nodes_of(path: Path) -> tuple[ast.AST, ...]:
    return tuple(ast.walk(parse_file(path)))


@cache
def code_lines(path: Path) -> frozenset[int]:
    """Return the numbers of the lines that are not blank, comments or docstrings."""
    numbers = set()
    for number, line in enumerate(path.read_text(encoding="utf-8").split("\n"), 1):
        if line.strip() and not line.lstrip().startswith("#"):
            numbers.add(number)
    if path.suffix == ".py":
        for node in filter(is_docstring, nodes_of(path)):
            numbers.difference_update(range(node.lineno, node.end_lineno + 1))
    return frozenset(numbers)


def is_docstring(node: ast.AST) -> bool:
    is_constant = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return is_constant and isinstance(node.value.value, str)
