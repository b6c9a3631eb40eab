"""The user's variables repeat a trial, but those that a launcher adds do not."""

import os
import sys

import pytest

from dsgd_bench.host import provenance
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch
from dsgd_bench.study.reuse import shell_variables

RECORDED = {"MPIR_CVAR_NEMESIS_TCP_NETWORK_IFACE": "eth0"}


@pytest.mark.parametrize(
    ("shell", "machine_keys", "launcher", "is_changed"),
    [
        ({"HYDRA_IFACE": "eth0"}, (), "mpiexec", False),
        ({"HYDRA_IFACE": "ib0"}, ("HYDRA_IFACE",), "mpiexec", False),
        ({"HYDRA_IFACE": "ib0"}, (), "mpiexec -iface eth0", False),
        ({"HYDRA_IFACE": "ib0"}, (), "mpiexec", True),
    ],
)
def test_only_a_change_of_the_effective_interface_counts(
    shell, machine_keys, launcher, is_changed, monkeypatch
):
    monkeypatch.setattr(os, "environ", shell)
    change = shell_variables.find_change(RECORDED, machine_keys, launcher)
    assert bool(change) == is_changed


def test_only_a_variable_of_the_shell_counts_as_removed(monkeypatch):
    monkeypatch.setenv("I_MPI_ADJUST_ALLREDUCE", "2")
    ranks = launch.launcher_environment(1, Machine(), sys.executable)
    recorded = provenance.recorded_variables(ranks | {"I_MPI_FROM_LAUNCHER": "1"})
    assert shell_variables.find_change(recorded, (), "mpiexec") == ""
    monkeypatch.delenv("I_MPI_ADJUST_ALLREDUCE")
    change = shell_variables.find_change(recorded, (), "mpiexec")
    assert change.startswith("the variable I_MPI_ADJUST_ALLREDUCE was")


@pytest.mark.parametrize(
    ("name", "is_changed"), [("UCX_TLS", True), ("OMPI_MCA_from_launcher", False)]
)
def test_a_trace_without_the_shells_names(name, is_changed, monkeypatch):
    monkeypatch.setattr(os, "environ", {})
    assert bool(shell_variables.find_change({name: "rc"}, (), "mpiexec")) == is_changed
