"""Node counts that a partition cannot give are rejected before any job is queued."""

from pathlib import Path

import pytest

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
