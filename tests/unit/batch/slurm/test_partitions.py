"""Node counts that a partition cannot give are rejected before any job is queued."""

import os
from pathlib import Path
from unittest import mock

import pytest

from dsgd_bench.batch.base import JobRequest
from dsgd_bench.batch.registry import SYSTEMS
from dsgd_bench.batch.slurm.options import find_value
from tests.support.processes.fake_slurm import MACHINE, install_fake_slurm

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
printf 'small 4 %s 1 4\\n' {small_mib}
echo large 16 8000 2 8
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
        ("1,8", 'options = ["--reservation=mine"]', "(null)", ""),
        ("1", "cores_per_rank = 2", "(null)", ""),
        ("1", "cores_per_rank = 3", "(null)", "need 6 CPUs, but the nodes of the"),
        ("1", "cores_per_rank = 3", "lua", ""),
        ("1", 'cores_per_rank = 3\noptions = ["--overcommit"]', "(null)", ""),
    ],
)
def test_all_node_counts_are_submitted_or_none(
    slurm, capsys, nodes, keys, plugins, error
):
    install_command(slurm, "scontrol", SCONTROL.format(plugins=plugins))
    install_command(slurm, "sinfo", SINFO.format(small_mib=1000))
    Path("machine.toml").write_text(MACHINE + keys)
    status = slurm.submit("--nodes", nodes)
    assert error in capsys.readouterr().err
    jobs = len(nodes.split(","))
    assert (status, slurm.sbatch_calls()) == ((2, 0) if error else (0, jobs))


@pytest.mark.parametrize("size", [(), ("--nodes", "1")])
@pytest.mark.parametrize(
    ("keys", "is_rejected"),
    [
        ("cores_per_rank = 1", False),
        ("cores_per_rank = 2", True),
        ('cores_per_rank = 2\noptions = ["--threads-per-core=2"]', False),
    ],
)
def test_hardware_threads_do_not_count_as_cores(slurm, capsys, size, keys, is_rejected):
    install_command(slurm, "scontrol", SCONTROL.format(plugins="(null)"))
    install_command(slurm, "sinfo", "#!/bin/sh\necho small 4 1000 1 2")
    Path("machine.toml").write_text(MACHINE + keys)
    assert slurm.submit(*size) == (2 if is_rejected else 0)
    assert ("need 4 cores, but" in capsys.readouterr().err) == is_rejected
    assert bool(slurm.sbatch_calls()) != is_rejected


def test_sbatch_decides_if_scontrol_fails(slurm):
    assert (slurm.submit("--nodes", "9"), slurm.sbatch_calls()) == (0, 1)


@pytest.mark.parametrize(
    ("directive", "variable", "small_mib", "mib"),
    [
        ("--exclusive", "", "1000 2000", 2000),
        ("--exclusive", "", "1000 1", None),  # a node without RealMemory
        ("--exclusive", "large", "1000", 8000),
        ("--partition=small", "large", "1000", 1000),  # submit hides the variable
        ("--partition=unlisted", "", "1000", None),
        ("--partition large", "", "1000", 8000),
        ("--part=large", "", "1000", 8000),
        ("-p small -plarge", "", "1000", 8000),
    ],
)
def test_memory_is_that_of_the_largest_node_that_the_script_may_get(
    slurm, directive, variable, small_mib, mib
):
    install_command(slurm, "scontrol", SCONTROL.format(plugins="(null)"))
    install_command(slurm, "sinfo", SINFO.format(small_mib=small_mib))
    job = JobRequest(group=None, script=f"#!/bin/sh\n#SBATCH {directive}\n")
    with mock.patch.dict(os.environ, SBATCH_PARTITION=variable):
        assert SYSTEMS["slurm"].memory_per_node([job]) == (mib and mib * 2**20)


@pytest.mark.parametrize(
    ("keys", "status"),
    [
        ('partition = "small"', 0),
        ('partition = "smal"', 2),
        ('partition = "large,smal"', 2),
        ("partitions = { smal = 2 }", 2),
    ],
)
def test_a_dry_run_rejects_a_misspelled_partition(slurm, capsys, keys, status):
    install_command(slurm, "scontrol", SCONTROL.format(plugins="(null)"))
    Path("machine.toml").write_text(MACHINE + keys)
    assert slurm.submit("--dry-run") == status
    assert ("no partition smal " in capsys.readouterr().err) == bool(status)


def submit_for_cores(slurm, nodes, keys, *options, limit=""):
    """Return the cores per rank of the jobs, each of whose nodes holds two ranks."""
    scontrol = SCONTROL.format(plugins="(null)").replace("=YES", f"=YES {limit}")
    install_command(slurm, "scontrol", scontrol)
    rows = "".join(f"echo small {size}\n" for size in nodes)
    install_command(slurm, "sinfo", f"#!/bin/sh\n{rows}echo large 4 1000 1 4")
    threads = "threads_per_rank = 3\n" if keys == "threads" else ""
    Path("machine.toml").write_text(threads + MACHINE + ("" if threads else keys))
    assert slurm.submit(*options) == 0
    scripts = [(folder / "job.sh").read_text() for folder in slurm.records()]
    return {int(find_value(script, "--cpus-per-task")) for script in scripts}


PLAIN_NODE, SMT_NODE = "64 1000 2 32", "128 1000 2 32"


@pytest.mark.parametrize(
    ("nodes", "keys", "device", "cores"),
    [
        ([PLAIN_NODE], "", "cpu", 32),
        ([PLAIN_NODE, "7 1000 1 7"], "", "cpu", 3),
        ([SMT_NODE], "", "cpu", 32),
        ([SMT_NODE], 'options = ["--hint=nomultithread"]', "cpu", 32),
        ([SMT_NODE], 'options = ["--threads-per-core=2"]', "cpu", 64),
        ([PLAIN_NODE], "cores_per_rank = 1", "cuda", 1),
        ([PLAIN_NODE], "threads", "cpu", 32),
        ([PLAIN_NODE], 'options = ["--mem-per-cpu=100"]', "cpu", 5),
        ([PLAIN_NODE], "exclusive = false", "cpu", 1),
        ([PLAIN_NODE], "exclusive = false", "cuda", 4),
        (["4 1000 1 4"], "exclusive = false", "cuda", 2),
        ([], "threads", "cpu", 3),
        ([], "", "cuda", 4),
    ],
)
def test_the_ranks_share_an_exclusive_nodes_cores(slurm, nodes, keys, device, cores):
    options = "--set=study.ranks=1,4", f"--set=compute.device={device}"
    assert submit_for_cores(slurm, nodes, keys, *options) == {cores}


def test_the_ranks_share_only_the_cpus_that_the_partition_allows(slurm):
    assert submit_for_cores(slurm, [SMT_NODE], "", limit="MaxCPUsPerNode=40") == {10}


def test_a_site_that_reserves_cores_gets_a_smaller_request(slurm, capsys):
    slurm.set_sbatch_script(
        'if grep -q cpus-per-task=32 "${@: -1}"; then\n'
        "echo 'Requested node configuration is not available' >&2; exit 1; fi\n"
        "queued; echo $job"
    )
    assert submit_for_cores(slurm, [PLAIN_NODE], "") == {16}
    assert "gets 16 cores per rank\n" in capsys.readouterr().err
