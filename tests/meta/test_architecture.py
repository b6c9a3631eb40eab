"""Architecture rules: allowed imports between packages, and per-file conventions."""

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.support.paths import ROOT

PACKAGE = ROOT / "dsgd_bench"
FILES = sorted(PACKAGE.rglob("*.py"))

DIRECTION = """
errors < compat io < spec < plugins < batch < arrays host
arrays host < graphs problems slowdowns fabric
graphs problems slowdowns fabric < exchanges < algorithms
algorithms < config < trace < trial < study
trace < analysis < report
report < history
study < tuning
tuning report < sample_factors < bench < probe replay testing < cli
bench < api < recommender < cli
history < cli
study < pytorch < bench
"""
"""Packages may import from earlier layers, but not from others in the same layer."""

PUBLIC = {"__init__", "__main__"}
"""Top-level files above all packages: the import and command entry points."""

APART = {
    "fabric": {"problems"},
    "algorithms": {"problems"},
}
"""Package -> packages that it must not import, although the layering allows it."""

DOORS = {
    "mpi4py": {"fabric/mpi"},
    "greenlet": {
        "fabric/virtual/message_matching.py",
        "fabric/virtual/scheduler.py",
        "pytorch/stepping.py",
    },
    "h5py": {"trace"},
    "cupy": {"arrays/cuda.py", "arrays/memory.py", "fabric/gpu/nccl_library.py"},
    "cupyx": {"arrays/cuda.py", "arrays/memory.py"},
    "jinja2": {"batch/script.py", "report/tables/renderers.py"},
    "markupsafe": {"batch/script.py", "report/tables/renderers.py"},
    "pooch": {"problems/fetch.py"},
    "safetensors": {"problems/pytorch/state_dict.py"},
    "pyarrow": {"problems/datafiles/arrow.py"},
    "sklearn": {"problems/formats.py"},
    "torch": {
        "bench/torch_loops.py",
        "bench/torch_reference.py",
        "pytorch",
        "trial/pytorch",
        "problems/pytorch/buffers.py",
        "problems/pytorch/denominators.py",
        "problems/pytorch/measurement.py",
        "problems/pytorch/wrappers.py",
        "problems/pytorch/hooks.py",
        "problems/pytorch/state_dict.py",
        "problems/pytorch/memory.py",
        "problems/torch_models.py",
        "problems/pytorch/parameters.py",
        "problems/pytorch/adapter.py",
        "problems/pytorch/loader.py",
        "problems/pytorch/classification.py",
        "problems/pytorch/datasets.py",
        "problems/pytorch/task.py",
        "problems/pytorch/user_code.py",
        "problems/pytorch/workload_loader.py",
        "problems/pytorch/workload_task.py",
    },
}
"""Third-party library -> the only files or folders that may import it."""

LIGHT = (
    "dsgd_bench",
    "dsgd_bench.algorithms",
    "dsgd_bench.cli",
    "dsgd_bench.config",
    "dsgd_bench.graphs",
    "dsgd_bench.study.launch",
    "dsgd_bench.problems",
)
"""Modules that must be cheap to import."""

MAX_BODY = 40


def name_of(path: Path) -> str:
    return path.relative_to(PACKAGE).as_posix()


def room_of(path: Path) -> str:
    return path.relative_to(PACKAGE).parts[0].removesuffix(".py")


@cache
def tree_of(path: Path) -> ast.Module:
    return ast.parse(path.read_text(), filename=name_of(path))


@cache
def imports(path: Path) -> tuple[str, ...]:
    """Return the dotted names of all imports in a file, including inside functions."""
    return tuple(_imports(path))


def _imports(path: Path) -> Iterator[str]:
    for node in ast.walk(tree_of(path)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            package = ["dsgd_bench", *path.relative_to(PACKAGE).parent.parts]
            base = package[: len(package) + 1 - node.level] if node.level else []
            base += node.module.split(".") if node.module else []
            yield from (".".join([*base, alias.name]) for alias in node.names)


def module_of(path: Path) -> str:
    words = ("dsgd_bench", *path.relative_to(PACKAGE).with_suffix("").parts)
    return ".".join(words).removesuffix(".__init__")


MODULES = {module_of(path): path for path in FILES}
EXTENSIONS = {module_of(path) for path in PACKAGE.rglob("*.pyi")}
"""Compiled modules, which import nothing."""


@cache
def files_imported(path: Path) -> set[str]:
    """Return the project modules that a file imports, including type-only imports."""
    found = set()
    for imported in imports(path):
        words = [] if imported in EXTENSIONS else imported.split(".")
        while words and ".".join(words) not in MODULES:
            words.pop()
        found.add(".".join(words))
    return found - {"", module_of(path)}


def circles(arrows: dict[str, set[str]]) -> list[list[str]]:
    """Return the strongly connected components (Tarjan's algorithm)."""
    order: dict[str, int] = {}
    lowest: dict[str, int] = {}
    stack: list[str] = []
    found: list[list[str]] = []

    def visit(node: str) -> None:
        order[node] = lowest[node] = len(order)
        stack.append(node)
        for other in sorted(arrows[node]):
            if other not in order:
                visit(other)
            if other in stack:
                lowest[node] = min(lowest[node], lowest[other])
        if lowest[node] == order[node]:
            start = stack.index(node)
            found.append(sorted(stack[start:]))
            del stack[start:]

    for node in arrows:
        if node not in order:
            visit(node)
    return [group for group in found if len(group) > 1]


def rooms_imported(path: Path) -> set[str]:
    ours = (name.split(".") for name in imports(path))
    rooms = {words[1] for words in ours if words[0] == "dsgd_bench" and words[1:]}
    return rooms & ROOMS - {
        room_of(path)
    }  # `from dsgd_bench import __version__` is always allowed


def before() -> dict[str, set[str]]:
    """Return the packages that each package may import according to `DIRECTION`."""
    found: dict[str, set[str]] = {}
    for line in DIRECTION.strip().splitlines():
        earlier: set[str] = set()
        for group in line.split("<"):
            for room in group.split():
                found[room] = found.get(room, set()) | earlier
            earlier |= set(group.split())
            earlier |= set().union(*(found[room] for room in group.split()))
    return found


BEFORE = before()
ROOMS = set(BEFORE)


def test_every_file_has_its_place_in_the_direction():
    assert {room_of(path) for path in FILES} - PUBLIC == ROOMS


def may_import(room: str) -> set[str]:
    allowed = ROOMS if room in PUBLIC else BEFORE.get(room, set())
    return allowed - APART.get(room, set())


def test_no_files_import_each_other_in_a_circle():
    assert not circles({module_of(path): files_imported(path) for path in FILES})


def test_a_circle_is_found_however_long_it_is():
    arrows = {"a": {"b"}, "b": {"c", "d"}, "c": {"a"}, "d": {"e"}, "e": set()}
    assert circles(arrows) == [["a", "b", "c"]]


def test_imports_run_one_way():
    against = {
        name_of(path): sorted(rooms_imported(path) - may_import(room_of(path)))
        for path in FILES
    }
    assert {name: rooms for name, rooms in against.items() if rooms} == {}


@pytest.mark.parametrize("file", ["updates.py", "layers.py"])
def test_every_operation_on_vectors_is_used_by_more_than_benchmarks(file):
    """A kernel that only its test and its benchmark call is dead code."""
    offered = {
        node.name
        for node in tree_of(PACKAGE / "arrays" / file).body
        if isinstance(node, ast.FunctionDef) and not node.name.startswith("_")
    }
    used = {
        getattr(node, "attr", getattr(node, "id", ""))
        for path in FILES
        if room_of(path) not in {"arrays", "bench"}
        for node in ast.walk(tree_of(path))
    }
    assert not offered - used


def test_a_foreign_library_has_one_door():
    past = []
    for path in FILES:
        user = name_of(path)
        libraries = {name.split(".")[0] for name in imports(path)} & DOORS.keys()
        past += [
            (user, library)
            for library in sorted(libraries)
            if not DOORS[library] & {user, *parents(user)}
        ]
    assert past == []


def parents(name: str) -> set[str]:
    return {parent.as_posix() for parent in Path(name).parents}


def test_variables_of_a_batch_system_are_named_in_its_room_only():
    """Other code must query the enclosing batch job through `batch.job_env`."""
    assert [
        name_of(path)
        for path in FILES
        if "SLURM" in path.read_text() and "batch/slurm" not in parents(name_of(path))
    ] == []


def body_of(function: ast.FunctionDef) -> int:
    """Return the lines of a function after its docstring."""
    own = function.body[1:] if ast.get_docstring(function) else function.body
    return (own[-1].end_lineno or 0) - own[0].lineno + 1 if own else 0


def test_no_body_is_too_long_to_read():
    bodies = {
        f"{name_of(path)}: {node.name}": body_of(node)
        for path in FILES
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.FunctionDef)
    }
    assert {name: lines for name, lines in bodies.items() if lines > MAX_BODY} == {}


def test_the_package_never_asserts():
    """Asserts are removed under -O; use the exceptions in dsgd_bench.errors."""
    assert [
        f"{name_of(path)}:{node.lineno}"
        for path in FILES
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Assert)
    ] == []


def is_one_sentence(node: ast.expr) -> bool:
    """Return whether a text is a single line without a final period."""
    parts = node.values if isinstance(node, ast.JoinedStr) else [node]
    texts = [
        str(part.value) if isinstance(part, ast.Constant) else "" for part in parts
    ]
    return not any("\n" in text for text in texts) and not texts[-1].endswith(".")


def test_errors_are_one_line_without_a_full_stop():
    assert [
        f"{name_of(path)}:{node.lineno}"
        for path in FILES
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Raise) and isinstance(node.exc, ast.Call)
        if not all(map(is_one_sentence, node.exc.args[:1]))
    ] == []


def test_two_lines_and_a_full_stop_are_no_error_of_ours():
    texts = "'one'", "f'{x}. two'", "'a\\nb'", "f'{x} is wrong.'"
    found = [is_one_sentence(ast.parse(text, mode="eval").body) for text in texts]
    assert found == [True, True, False, False]


WALKS = {"glob", "rglob", "scandir", "walk"}


def stops_early(call: ast.Call) -> bool:
    """Return whether a call consumes only part of a directory walk."""
    inside = {
        node.func.attr
        for argument in call.args[:1]
        for node in ast.walk(argument)
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute)
    }
    return ast.unparse(call.func) in {"any", "all", "next"} and bool(WALKS & inside)


def test_walks_through_folders_go_to_their_ends():
    """An abandoned walk keeps its directory open until garbage collection."""
    assert [
        f"{name_of(path)}:{node.lineno}"
        for path in FILES
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Call) and stops_early(node)
    ] == []


def test_a_walk_that_stops_early_is_found():
    texts = "any(x.glob('*'))", "next(one for one in os.scandir(x))", "list(x.glob(y))"
    trees = [ast.walk(ast.parse(text)) for text in texts]
    calls = [next(n for n in tree if isinstance(n, ast.Call)) for tree in trees]
    assert [stops_early(call) for call in calls] == [True, True, False]


SKIPS = {"skip", "mark.skip", "mark.skipif", "mark.xfail", "importorskip"}


def test_a_skipped_test_gives_its_reason():
    silent = []
    for path in sorted((ROOT / "tests").rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            if not isinstance(node, ast.Call):
                continue
            name = ast.unparse(node.func).removeprefix("pytest.")
            told = any(word.arg == "reason" for word in node.keywords)
            if name in SKIPS and not told and not (name == "skip" and node.args):
                silent.append(f"{path.name}:{node.lineno}")
    assert silent == []


NAMES = re.compile(r"trace\.h5|log\.txt|job\.json|rank-.*\.h5|\.claim$|\.lock$")
WHOLE_NAMES = {"READY", "ERROR", "STOPPED", "checkpoint"}
"""Names in a trial folder that match only whole strings, as they are also words."""

OTHER_WORDS = {
    ("batch/slurm/states.py", "STOPPED"),
    ("trace/__init__.py", "checkpoint"),
}
"""Exceptions: a Slurm job state, and names of modules and constants."""


def texts(path: Path) -> Iterator[str]:
    """Yield the string literals of a file, except docstrings of any kind."""
    tree = tree_of(path)
    nodes = list(ast.walk(tree))
    bare = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Constant) and id(node) not in bare:
            yield from [node.value] if isinstance(node.value, str) else []


def test_names_in_a_trials_folder_are_spelled_in_one_file():
    assert [
        f"{name_of(path)}: {text}"
        for path in FILES
        if name_of(path) != "io/trial_folder.py"
        for text in texts(path)
        if NAMES.search(text) or text in WHOLE_NAMES
        if (name_of(path), text) not in OTHER_WORDS
    ] == []
    declared = list(texts(PACKAGE / "io" / "trial_folder.py"))
    assert {"trace.h5", "job.json", "rank-*.h5", *WHOLE_NAMES} <= set(declared)


Definition = ast.FunctionDef | ast.ClassDef


def public(node: ast.Module | ast.ClassDef) -> list[Definition]:
    """Return the public functions, classes or methods, except property setters."""
    return [
        each
        for each in node.body
        if isinstance(each, Definition)
        and not each.name.startswith("_")
        and not any(ast.unparse(d).endswith(".setter") for d in each.decorator_list)
    ]


@cache
def classes() -> dict[str, ast.ClassDef]:
    """Return all classes by their names."""
    bodies = (tree_of(path).body for path in FILES)
    return {
        node.name: node
        for body in bodies
        for node in body
        if isinstance(node, ast.ClassDef)
    }


def promised(node: ast.ClassDef) -> set[str]:
    """Return the methods for which a class inherits documentation.

    They come from its base classes and from the protocol named at the start of its
    docstring. For example, the docstring of `MpiWindow` begins with ```base.Window```.
    """
    bases = [ast.unparse(base).partition("[")[0] for base in node.bases]
    first = (ast.get_docstring(node) or "").split("`")
    if len(first) > 1 and not first[0]:
        bases.append(first[1])
    found: set[str] = set()
    for base in bases:
        known = classes().get(base.rpartition(".")[2])
        if known is not None and known is not node:
            found |= promised(known)
            found |= {each.name for each in public(known) if ast.get_docstring(each)}
    return found


def bare(path: Path) -> Iterator[str]:
    """Yield a file's public definitions that lack an own or inherited docstring."""
    tree = tree_of(path)
    if tree.body and not ast.get_docstring(tree):
        yield "the module"
    for node in public(tree):
        if not ast.get_docstring(node):
            yield node.name
        if isinstance(node, ast.ClassDef):
            inherited = promised(node)
            for method in public(node):
                if not ast.get_docstring(method) and method.name not in inherited:
                    yield f"{node.name}.{method.name}"


def test_everything_public_has_a_docstring():
    assert [f"{name_of(path)}: {name}" for path in FILES for name in bare(path)] == []


@pytest.mark.parametrize("module", LIGHT)
def test_importing_does_not_load_heavy_libraries(module):
    heavy = {"mpi4py", "h5py", "matplotlib", "scipy", "sklearn", "rich", "greenlet"}
    heavy |= {"pooch", "pyarrow", "requests", "torch"}
    code = f"""if True:
        import sys
        before = {{*sys.modules}}  # a tool that measures may have loaded some
        import {module}
        print(*({heavy} & (sys.modules.keys() - before)))"""
    done = subprocess.run(
        [sys.executable, "-c", code], check=False, capture_output=True, text=True
    )
    assert (done.stdout.split(), done.stderr) == ([], "")


def test_the_bare_package_needs_nothing_but_numpy():
    code = "import sys; sys.modules['msgspec'] = None; import dsgd_bench"
    done = subprocess.run(
        [sys.executable, "-c", code], check=False, capture_output=True, text=True
    )
    assert done.stderr == ""


SHARED = {"base", "facts", "bounds"}
"""Support modules of the algorithms, which contain no update rule from a paper."""

ALGORITHM_FILES = [
    path
    for path in FILES
    if path.parent.name == "algorithms" and path.stem not in SHARED
]


KEPT_ELSEWHERE = {"now", "ledger", "traffic", "time", "perf_counter", "sleep"}
FOREIGN = {
    "numpy",
    "msgspec",
    "typing",
    "collections",
    "functools",
    "itertools",
    "math",
}


def test_an_algorithm_is_short():
    lengths = {
        name_of(path): len(path.read_text().splitlines()) for path in ALGORITHM_FILES
    }
    assert {name: lines for name, lines in lengths.items() if lines > 175} == {}


def test_an_algorithm_is_its_papers_rule_and_nothing_else():
    """Clocks, time accounting and message passing belong in the fabric."""
    beyond = {}
    for path in ALGORITHM_FILES:
        nodes = list(ast.walk(tree_of(path)))
        used = {node.id for node in nodes if isinstance(node, ast.Name)}
        used |= {node.attr for node in nodes if isinstance(node, ast.Attribute)}
        foreign = {name.partition(".")[0] for name in imports(path)} - {"dsgd_bench"}
        beyond[name_of(path)] = used & KEPT_ELSEWHERE | foreign - FOREIGN
    assert {name: words for name, words in beyond.items() if words} == {}
