"""A variable that the launcher derives repeats a trial only if its source changes."""

import os

import pytest

from dsgd_bench.study.reuse import shell_variables

RECORDED = {"MPIR_CVAR_NEMESIS_TCP_NETWORK_IFACE": "eth0"}


@pytest.mark.parametrize(
    ("shell", "machine_keys", "launcher", "is_changed"),
    [
        ({"HYDRA_IFACE": "eth0"}, (), "mpiexec", False),
        ({}, ("HYDRA_IFACE",), "mpiexec", False),
        ({}, (), "mpiexec -iface eth0", False),
        ({"HYDRA_IFACE": "ib0"}, (), "mpiexec", True),
        ({}, (), "mpiexec", True),
    ],
)
def test_hydras_interface(shell, machine_keys, launcher, is_changed, monkeypatch):
    monkeypatch.setattr(os, "environ", shell)
    change = shell_variables.find_change(RECORDED, machine_keys, launcher)
    assert bool(change) == is_changed
