"""Remedies for an MPI library that is missing, or that a wheel shadows."""

import os

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.host import missing_mpi, mpi_bugs

ABSENT = "cannot open shared object file: No such file or directory"
NOT_FOUND = f"cannot load MPI library\n/env/libmpi.so: {ABSENT}\nlibmpi.so.12: {ABSENT}"
CRAY = {"CRAY_MPICH_DIR": "/opt/cray", "CRAY_LD_LIBRARY_PATH": "{site}/lib"}


@pytest.mark.parametrize(
    ("error", "variables", "remedy"),
    [
        (NOT_FOUND, {}, "load the site's MPI module, or run `pip install mpich`"),
        (NOT_FOUND, {"MPI4PY_LIBMPI": "/typo"}, "correct or unset MPI4PY_LIBMPI=/typo"),
        (NOT_FOUND, {"PATH": "{site}/bin"}, "LD_LIBRARY_PATH={site}/lib:"),
        (NOT_FOUND, {"LOADEDMODULES": "openmpi/5"}, "libmpi of the module openmpi/5"),
        (NOT_FOUND, {"CRAY_MPICH_DIR": "/opt/cray"}, "module load cray-mpich-abi"),
        (NOT_FOUND, CRAY, ": run `export LD_LIBRARY_PATH=$CRAY_LD_LIBRARY_PATH"),
        (
            f"{NOT_FOUND}\nlibfabric.so.1: {ABSENT}",
            CRAY | {"LD_LIBRARY_PATH": "{site}/lib"},
            f"libfabric.so.1: {ABSENT}: load the module of that dependency",
        ),
        (f"libmpi.so.12: {ABSENT}", {"PATH": "{site}/bin"}, "link that name"),
    ],
)
def test_library_remedy_suits_the_environment(tmp_path, error, variables, remedy):
    for name in ("bin/mpiexec", "lib/libmpi.so.12"):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).touch(0o755)
    variables = {name: x.format(site=tmp_path) for name, x in variables.items()}
    message = missing_mpi.explain_library(error, variables)
    assert remedy.format(site=tmp_path) in message
    assert "\n" not in message
    assert ("pip install mpich" in message) == (not variables)


def test_a_site_library_without_mpiexec_needs_a_machine_file():
    assert "pip install mpich" in missing_mpi.launcher_remedy({})
    remedy = missing_mpi.launcher_remedy(CRAY)
    assert "--machine" in remedy
    assert "pip install" not in remedy


@pytest.mark.slow
@pytest.mark.parametrize(
    ("wheel", "variables", "warns"),
    [
        (("mpich", (5,)), {}, True),
        (("mpich", (5,)), {"MPI4PY_LIBMPI": "/site/libmpi.so"}, False),
        (None, {}, False),
    ],
)
def test_submit_warns_if_a_wheel_shadows_a_module(
    tmp_path, monkeypatch, capsys, wheel, variables, warns
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(mpi_bugs, "installed_wheel", lambda: wheel)
    monkeypatch.setattr(os, "environ", {"PATH": str(tmp_path), **variables})
    arguments = ["submit", "smoke", "--machine", "slurm-slingshot", "--dry-run"]
    assert dispatch.main(arguments) == 0
    assert ("shadows the module cray-mpich-abi" in capsys.readouterr().err) == warns
