"""Recorder of the public Python interface; it needs PyTorch.

    python -m tests.integration.compat.record_interface MODULE:NAME...

makes functions or classes public, with their present parameters and members and the
classes that these lead to. With ``--tree FILE`` it instead records the ``__all__`` of
every package and of the plug-in kit, and all that the manual, the templates and the
algorithm files import.
"""

import argparse
import ast
import inspect
import json
import re
import sys
from importlib import import_module
from pathlib import Path

import dsgd_bench
from tests.integration.compat import interface
from tests.integration.compat.released_data import INTERFACES, read_interface
from tests.integration.compat.released_names import resolve

TREE = Path(dsgd_bench.__file__).parents[1]
SHOWN = ("README.md", "docs/**/*.md", "configs/*/*.py", "examples/*.py")
IMPORT = re.compile(r"^ *(from dsgd_bench\S* import (?:\([^)]*\)|.*))", re.MULTILINE)


def exported():
    paths = [*TREE.glob("dsgd_bench/**/__init__.py")]
    for path in (*paths, TREE / "dsgd_bench/algorithms/kit.py"):
        module = ".".join(path.relative_to(TREE).with_suffix("").parts)
        for node in ast.parse(path.read_text()).body:
            if isinstance(node, ast.Assign) and ast.unparse(node.targets) == "__all__":
                for name in ast.literal_eval(node.value):
                    yield f"{module.removesuffix('.__init__')}:{name}"


def imported():
    paths = [path for pattern in SHOWN for path in TREE.glob(pattern)]
    algorithms = TREE.glob("dsgd_bench/algorithms/**/*.py")  # `new` copies them
    paths += [path for path in algorithms if "\n@algorithm(" in path.read_text()]
    for path in paths:
        for text in IMPORT.findall(path.read_text()):
            (node,) = ast.parse(text).body
            yield from (f"{node.module}:{alias.name}" for alias in node.names)


def with_module_contents(paths):
    """Yield the paths, and the functions and classes of those that are modules."""
    for path in paths:
        yield path
        if inspect.ismodule(module := resolve(path)):
            for name, value in vars(import_module(module.__name__)).items():
                is_defined = getattr(value, "__module__", "") == module.__name__
                if is_defined and callable(value) and not name.startswith("_"):
                    yield f"{module.__name__}:{name}"


def prominence(path):
    """Return the sort key that decides under which name an object is described."""
    return 0.5 if ".kit:" in path else path.count("."), path


def record():
    """Return the part that needs no PyTorch, and the part that does."""
    roots = sorted({*exported(), *imported()}, key=prominence)
    torch_roots = [path for path in roots if path.startswith("dsgd_bench.pytorch")]
    other_roots = [path for path in roots if path not in torch_roots]
    known = set()
    sys.modules["torch"] = None
    core = interface.discover(with_module_contents(other_roots), known)
    del sys.modules["torch"]
    interface.namespace.cache_clear()
    return {"core": core, "pytorch": interface.discover(torch_roots, known)}


def section_of(path):
    if ".frameworks." in path:
        return "frameworks"
    return "pytorch" if "torch" in path else "core"


def with_additions(paths):
    """Return the content of ``added.json`` with further objects."""
    added, released = read_interface("added"), read_interface("a1bab741")
    listed = {
        path: entry
        for sections in (released, added)
        for entries in sections.values()
        for path, entry in entries.items()
    }
    known = {id(resolve(path)) for path in listed if section_of(path) != "frameworks"}
    for path in paths:
        known.discard(id(resolve(path)))
        entries = interface.discover([path], known)
        if via := listed.get(path, {}).get("via"):
            entries[path]["via"] = via
        added.setdefault(section_of(path), {}).update(entries)
    return added


def formatted(sections):
    """Return JSON with one line per entry, for readable diffs."""
    parts = [
        f'"{title}": {{\n'
        + ",\n".join(json.dumps({key: entries[key]})[1:-1] for key in entries)
        + "\n}"
        for title, entries in sections.items()
    ]
    return "{\n" + ",\n".join(parts) + "\n}\n"


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("paths", nargs="*", metavar="MODULE:NAME")
    parser.add_argument("--tree", type=Path, metavar="FILE")
    arguments = parser.parse_args()
    if arguments.tree:
        arguments.tree.write_text(formatted(record()))
    else:
        text = formatted(with_additions(arguments.paths))
        (INTERFACES / "added.json").write_text(text)


if __name__ == "__main__":
    main()
