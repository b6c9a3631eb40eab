"""The public Python names with their parameters and members, as the source has them.

The source is parsed instead of imported, so that PyTorch need not be installed.
"""

import ast
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
LISTED = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))
SPECIAL_METHODS = {
    f"__{name}__" for name in ("call", "contains", "enter", "getitem", "iter", "len")
}

Names = dict[str, list[str]]
"""Module -> names in it."""


class Definition(NamedTuple):
    """The statement that defines a name, and its module."""

    module: str
    node: ast.AST


def source_path(module: str) -> Path:
    """Return the file of a module or package."""
    path = ROOT / module.replace(".", "/")
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


@cache
def parse(module: str) -> ast.Module:
    """Return the syntax tree of a module."""
    return ast.parse(source_path(module).read_text(encoding="utf-8"))


def assigned_names(node: ast.AST) -> list[str]:
    """Return the targets of an assignment, such as ``x`` or ``self.x``."""
    if isinstance(node, ast.AnnAssign):
        return [ast.unparse(node.target)]
    names = []
    for target in node.targets if isinstance(node, ast.Assign) else ():
        names += map(ast.unparse, getattr(target, "elts", [target]))
    return names


def find(module: str, name: str) -> Definition | None:
    """Return the definition of a module's name; None if it is not in the package."""
    if not source_path(module).exists():
        return None
    for statement in parse(module).body:
        for node in statement.body if isinstance(statement, ast.If) else [statement]:
            if name == getattr(node, "name", None) or name in assigned_names(node):
                return Definition(module, node)
            if isinstance(node, ast.ImportFrom) and node.module != module:
                for alias in node.names:
                    if name == (alias.asname or alias.name):
                        return find(str(node.module), alias.name)
    submodule = f"{module}.{name}"
    if source_path(submodule).exists():
        return Definition(submodule, parse(submodule))
    return None


def exported_names() -> Names:
    """Return the names that users import."""
    names = dict(LISTED["names"])
    for module in LISTED["modules"]:
        (node,) = (x for x in parse(module).body if "__all__" in assigned_names(x))
        names[module] = ast.literal_eval(node.value)
    return names


def algorithm_imports() -> Names:
    """Return the other names that the built-in algorithms, and so their copies, use."""
    exported, names = exported_names(), {}
    for path in sorted(ROOT.glob("dsgd_bench/algorithms/**/*.py")):
        text = path.read_text(encoding="utf-8")
        if "\n@algorithm(" not in text:
            continue
        for node in ast.walk(ast.parse(text)):
            module = str(node.module) if isinstance(node, ast.ImportFrom) else ""
            for alias in node.names if module.startswith("dsgd_bench") else ():
                if alias.name not in exported.get(module, ()):
                    names.setdefault(module, set()).add(alias.name)
    return {module: sorted(imported) for module, imported in names.items()}


def parameters(function: ast.FunctionDef) -> list[str]:
    """Return the public parameters of a function, such as ``["x", "*", "out"]``."""
    arguments = function.args
    names = [argument.arg for argument in arguments.posonlyargs + arguments.args]
    if arguments.vararg:
        names.append(f"*{arguments.vararg.arg}")
    elif arguments.kwonlyargs:
        names.append("*")
    names += [argument.arg for argument in arguments.kwonlyargs]
    if arguments.kwarg:
        names.append(f"**{arguments.kwarg.arg}")
    return [x for x in names if x not in ("self", "cls") and not x.startswith("_")]


def class_statements(definition: Definition) -> Iterator[ast.stmt]:
    """Yield the statements of a class, after those of its bases in the package."""
    for base in definition.node.bases:
        name = ast.unparse(base).partition("[")[0]
        owner, _, name = name.rpartition(".")
        home = find(definition.module, owner) if owner else definition
        found = find(home.module, name) if home else None
        if found and isinstance(found.node, ast.ClassDef):
            yield from class_statements(found)
    yield from definition.node.body


def describe_class(definition: Definition) -> tuple[list[str], list[str]]:
    """Return the parameters of a class's constructor, and its public members."""
    members, fields, constructor = {}, [], None
    for node in class_statements(definition):
        members |= {name: name for name in assigned_names(node)}
        if isinstance(node, ast.AnnAssign):
            is_constant = "ClassVar" in ast.unparse(node.annotation)
            if not is_constant and "init=False" not in ast.unparse(node):
                fields += assigned_names(node)
        elif isinstance(node, ast.FunctionDef):
            for inner in ast.walk(node):
                for target in assigned_names(inner):
                    owner, _, name = target.partition(".")
                    if owner == "self" and name.isidentifier():
                        members.setdefault(name, name)
            decorators = " ".join(map(ast.unparse, node.decorator_list))
            is_attribute = "property" in decorators or ".setter" in decorators
            call = "" if is_attribute else f"({', '.join(parameters(node))})"
            members[node.name] = node.name + call
            if node.name == "__init__":
                constructor = parameters(node)
    if constructor is None:
        constructor = [x for x in dict.fromkeys(fields) if not x.startswith("_")]
    return constructor, [
        text
        for name, text in sorted(members.items())
        if not name.startswith("_") or name in SPECIAL_METHODS
    ]


def format_names(names: Names, described: set[ast.AST]) -> str:
    """Return a list item per class, and one for all other names together.

    The definitions in `described` get only their name, and the others are added to it.
    """
    others, items = [], []
    pairs = [(name, module) for module, listed in names.items() for name in listed]
    for name, module in sorted(pairs):
        definition = find(module, name)
        if definition is None:
            raise ValueError(f"{module} has no {name}: correct public_names.toml")
        node = None if definition.node in described else definition.node
        described.add(definition.node)
        if isinstance(node, ast.FunctionDef):
            others.append(f"`{name}({', '.join(parameters(node))})`")
        elif isinstance(node, ast.ClassDef):
            fields, members = describe_class(definition)
            call = f" `({', '.join(fields)})`" if fields else ""
            if fields and set(fields) - {"*"} <= set(members):
                call = f" `{{{', '.join(fields)}}}`"
                members = [member for member in members if member not in fields]
            listed = f": `{'`, `'.join(members)}`" if members else ""
            items.append(f"- **`{name}`**{call}{listed}")
        else:
            others.append(f"`{name}`")
    return "\n".join([f"- {', '.join(others)}", *items] if others else items)
