"""All output goes through the functions that escape untrusted text."""

import ast
import re
from pathlib import Path

import pytest

from dsgd_bench import cli
from tests.support.syntax_trees import nodes_of, parse_file

PACKAGE = Path(cli.__file__).parents[1]

PRINTERS = {"print", "input", "pprint"}

STREAMS = {"stdout", "stderr", "__stdout__", "__stderr__"}

ALLOWED = {
    # the only general printer, because it sanitizes its output
    "io/printing.py": PRINTERS | STREAMS,
    # prints a fixed message before anything is imported
    "__main__.py": {"print", "stderr"},
    # writes JSON to the pipe of the parent process
    "trace/inspector.py": {"print"},
    # silences a broken stream and does not print to it
    "cli/dispatch.py": {"stdout"},
    # flushes both streams before a forced exit
    "fabric/mpi/fabric.py": STREAMS,
    "pytorch/offer/saving.py": STREAMS,
    # flushes what user code has printed, so that forked loaders do not repeat it
    "problems/pytorch/loader_process.py": {"stdout"},
    # flushes both streams, so that the forked rank does not repeat their output
    "study/ranks/rank_supervisor.py": {"stdout", "stderr"},
    # faulthandler writes function names from C, when Python may be stuck
    "study/ranks/watchdog.py": {"stderr"},
}
"""File -> printing names that it is allowed to use."""


def printing_names(path: Path) -> set[str]:
    """Return the names that a file uses to print directly."""
    result = set()
    for node in nodes_of(path):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            result |= {node.func.id} & PRINTERS
        elif isinstance(node, ast.Attribute):
            if isinstance(node.value, ast.Name) and node.value.id == "sys":
                result |= {node.attr} & STREAMS
            if isinstance(node.value, ast.Name) and node.value.id == "traceback":
                result |= {node.attr} if node.attr.startswith("print") else set()
    return result


@pytest.mark.slow
def test_only_allowed_files_print_directly():
    used = {
        path.relative_to(PACKAGE).as_posix(): names
        for path in PACKAGE.rglob("*.py")
        if (names := printing_names(path))
    }
    assert {name: used[name] - ALLOWED.get(name, set()) for name in used} == {
        name: set() for name in used
    }, "print through dsgd_bench.io.printing or a PlainConsole"


def find_calls(path: Path, name: str) -> list[ast.Call]:
    tree = parse_file(path)
    nodes = [node for node in ast.walk(tree) if isinstance(node, ast.Call)]
    return [node for node in nodes if ast.unparse(node.func).endswith(name)]


def users_of_rich() -> list[Path]:
    return [
        path
        for path in PACKAGE.rglob("*.py")
        if re.search(r"^\s*(from|import) rich\b", path.read_text(), re.MULTILINE)
    ]


@pytest.mark.parametrize("path", users_of_rich(), ids=lambda path: path.name)
def test_rich_is_used_without_markup(path):
    assert len(find_calls(path, "Console")) == len(find_calls(path, "PlainConsole"))
    for word in ("markup", "emoji"):
        keywords = [
            k for node in find_calls(path, "") for k in node.keywords if k.arg == word
        ]
        assert all(ast.unparse(k.value) == "False" for k in keywords)
    columns = find_calls(path, "TextColumn")
    assert all(
        "{" not in ast.unparse(node.args[0])
        or any(keyword.arg == "markup" for keyword in node.keywords)
        for node in columns
    )


def test_rich_is_imported_only_by_the_display_modules():
    files = {path.relative_to(PACKAGE).as_posix() for path in users_of_rich()}
    outside_cli = {name for name in files if not name.startswith("cli/")}
    assert outside_cli == {"io/console.py", "study/progress.py"}


def page_writers():
    """Return all modules but those that parse a bundle's page or ImageNet's XML."""
    parsers = ("table_parser.py", "bundle_comparison.py", "validation_labels.py")
    return [path for path in PACKAGE.rglob("*.py") if path.name not in parsers]


def test_only_the_escape_module_imports_html():
    users = {
        path.name
        for path in page_writers()
        if re.search(r"^ *(from|import) html\b", path.read_text(), re.MULTILINE)
    }
    assert users == {"escape.py"}


def test_html_comes_from_templates_only():
    files = page_writers()
    assert not [path for path in files if re.search("</[a-z]", path.read_text())]
