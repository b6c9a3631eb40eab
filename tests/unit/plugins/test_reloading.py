"""Reloading of edited modules that a plug-in imports."""

import importlib
import sys
from pathlib import Path

import pytest

from dsgd_bench.plugins import loader, reloading
from tests.support.workloads.plugin_packages import IMPORTS


@pytest.fixture(autouse=True)
def user_package(tmp_path, monkeypatch):
    """Make an importable package `user_package` in the working folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(reloading, "_hashes", {})
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    monkeypatch.setattr(loader, "_projects", {})
    Path("lab").mkdir()
    Path("lab/__init__.py").touch()
    Path("lab/middle.py").write_text("from .helper import VALUE")
    Path("lab/helper.py").write_text("VALUE = 1")
    yield
    for name in list(sys.modules):
        if name.partition(".")[0] in ("lab", "sibling"):
            del sys.modules[name]


@pytest.mark.parametrize("namespace", [False, True])
@pytest.mark.parametrize("text", IMPORTS)
def test_an_edited_import_gives_a_new_name_and_new_code(text, namespace):
    if namespace:
        Path("lab/__init__.py").unlink()
    Path("lab/main.py").write_text(text)
    names = []
    for value in (1, 2, 1):  # same size and same second: bytecode would look current
        Path("lab/helper.py").write_text(f"VALUE = {value}")
        names.append(loader.pin("lab.main:f"))
        assert loader.load(names[-1])() == value
    assert names[0] == names[2] != names[1]


@pytest.mark.parametrize("imported_by_session", [False, True])
def test_an_edited_module_is_reloaded(imported_by_session):
    Path("lab/main.py").write_text("def f(): return 1")
    if imported_by_session:
        importlib.import_module("lab.main")
    else:
        loader.load("lab.main:f")
    Path("lab/main.py").write_text("def f(): return 2")
    assert loader.load("lab.main:f")() == 2


def test_an_unedited_module_keeps_its_state():
    Path("lab/main.py").write_text(IMPORTS[2])
    loader.load("lab.main:f")
    sys.modules["lab.helper"].VALUE = 7
    assert loader.load("lab.main:f")() == 7
