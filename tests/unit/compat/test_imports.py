"""The import hook that serves old module paths and names."""

import importlib
import subprocess
import sys

import pytest

from dsgd_bench.exchanges import parameter_server
from dsgd_bench.plugins import loader
from tests.support.paths import ROOT


def star_import(module):
    namespace = {}
    exec(f"from {module} import *", namespace)
    return namespace


def test_moved_module_serves_the_same_objects():
    assert importlib.import_module("dsgd_bench.spec.own_code").load is loader.load


def test_moved_module_is_an_attribute_of_its_old_package():
    package = importlib.import_module("dsgd_bench.algorithms")
    assert (
        package.minibatch.Minibatch.__module__
        == "dsgd_bench.exchanges.servers.minibatch"
    )


def test_renamed_class_keeps_its_old_name():
    assert parameter_server.__getattr__("Center") is parameter_server.ParameterServer


@pytest.mark.parametrize("module", ["algorithms.kit", "exchanges.parameter_server"])
def test_star_import_includes_old_and_new_names(module):
    names = star_import(f"dsgd_bench.{module}")
    assert names["Center"] is names["ParameterServer"]


def test_star_import_from_a_moved_module():
    assert star_import("dsgd_bench.spec.own_code")["load"] is loader.load


def test_unknown_names_fail_as_usual():
    with pytest.raises(ModuleNotFoundError, match=r"dsgd_bench\.spec\.nothing"):
        importlib.import_module("dsgd_bench.spec.nothing")
    with pytest.raises(AttributeError, match="has no attribute 'nothing'"):
        parameter_server.__getattr__("nothing")


def test_current_names_do_not_load_the_tables():
    code = (
        "import dsgd_bench.trial.run, dsgd_bench.study.runner;"
        "print(bool(dsgd_bench.compat.imports._tables))"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], check=True, capture_output=True, text=True
    )
    assert done.stdout == "False\n"


LAZY_PACKAGES = [
    ".".join(path.parent.relative_to(ROOT).parts)
    for path in sorted((ROOT / "dsgd_bench").rglob("__init__.py"))
    if "def __getattr__(" in path.read_text(encoding="utf-8")
]


@pytest.mark.parametrize("name", LAZY_PACKAGES)
def test_a_lazy_package_keeps_its_names_for_star_imports_and_dir(name):
    package = importlib.import_module(name)
    assert package.__all__
    assert set(package.__all__) <= set(dir(package))


def test_a_moved_module_runs_as_a_program_under_its_old_path():
    old, new = (
        subprocess.check_output([sys.executable, "-m", f"{package}.batch_law"])
        for package in ("dsgd_bench.sample_factors", "dsgd_bench.tools.sample_factors")
    )
    assert old == new != b""
