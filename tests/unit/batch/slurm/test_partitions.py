"""Node counts that a partition cannot give are rejected before any job is queued."""

from pathlib import Path

import pytest

from dsgd_bench.batch.groups import TrialGroup
from dsgd_bench.batch.registry import SYSTEMS
from dsgd_bench.config import read_machine, read_study
from tests.support.fake_slurm import MACHINE, install_fake_slurm

SCONTROL = """#!/bin/sh
case $* in
*config) echo 'JobSubmitPlugins        = {plugins}' ;;
*partition) cat <<END
PartitionName=small Default=YES QoS=N/A MaxNodes=2 MinNodes=0 TotalNodes=4
PartitionName=large Default=NO QoS=N/A MaxNodes=UNLIMITED MinNodes=2 TotalNodes=8
END
esac
"""

SINFO = """#!/bin/sh
case $* in
*--partition=small*) printf '%s\\n' {small_nodes} ;;
*--partition=large*) echo 8000 ;;
esac
"""


@pytest.fixture
def slurm(tmp_path, monkeypatch):
    return install_fake_slurm(tmp_path, monkeypatch)


def install_command(slurm, name, script):
    path = slurm.folder.with_name("bin") / name
    path.write_text(script)
    path.chmod(0o755)


@pytest.mark.parametrize(
    ("nodes", "keys", "plugins", "error"),
    [
        ("1,2", "", "(null)", ""),
        ("1,4", "", "(null)", "small allows 1 to 2: change --nodes, or name another"),
        ("1,4", "", "lua", ""),  # the plug-in may choose the partition
        ("1,9", "", "lua", "and the partition large allows 2 to 8: change --nodes;"),
        ("1,4", 'qos = "wide"', "(null)", ""),
        ("1,8", 'qos = "wide"', "(null)", "small allows 1 to 4"),
        ("1,2", 'partition = "large"', "(null)", "on 1 node, but the partition large"),
        ("1,8", 'partition = "small,large"', "(null)", ""),
        ("1,8", "partitions = { small = 2, large = 8 }", "(null)", ""),
        ("1,8", 'partition = "unlisted"', "(null)", ""),  # sbatch decides
    ],
)
def test_all_node_counts_are_submitted_or_none(
    slurm, capsys, nodes, keys, plugins, error
):
    install_command(slurm, "scontrol", SCONTROL.format(plugins=plugins))
    Path("machine.toml").write_text(MACHINE + keys)
    status = slurm.submit("--nodes", nodes)
    assert error in capsys.readouterr().err
    assert (status, slurm.sbatch_calls()) == ((2, 0) if error else (0, 2))


def test_sbatch_decides_if_scontrol_fails(slurm):
    assert (slurm.submit("--nodes", "9"), slurm.sbatch_calls()) == (0, 1)


@pytest.mark.parametrize(
    ("keys", "small_nodes", "mib"),
    [
        ("", "1000 2000", 2000),
        ('partition = "large"', "1000", 8000),
        ('partition = "unlisted"', "1000", None),
        ("", "1000 1", None),  # a node without RealMemory may have any size
        ("", "", None),
    ],
)
def test_memory_is_that_of_the_largest_node_of_the_partition(
    slurm, keys, small_nodes, mib
):
    install_command(slurm, "scontrol", SCONTROL.format(plugins="(null)"))
    install_command(slurm, "sinfo", SINFO.format(small_nodes=small_nodes))
    Path("machine.toml").write_text(MACHINE + keys)
    batch = read_machine(Path("machine.toml")).batch
    group = TrialGroup(read_study(Path("study.toml")).trials, None, batch, 1)
    assert SYSTEMS["slurm"].memory_per_node([group]) == (mib and mib * 2**20)
