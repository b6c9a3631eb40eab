"""The README's sweep, a sweep over two partitions, and the script for plain sbatch."""

import json
import os
import shlex
import sys
from pathlib import Path

import pytest

from tests.integration.slurm.virtual_cluster import (
    FAMILY,
    JOB_SECONDS,
    LAUNCHERS,
    ROOT,
    Slurm,
    wait_until,
)
from tests.support.manual import readme_block
from tests.support.runs.summaries import read_verdicts

# Read at collection, so that CI notices a changed README without running the jobs.
*_, NEW_MACHINE, PLAN, SUBMIT, REPORT = readme_block("dsgd-bench submit")

STUDY = """\
study = { ranks = [2, 4, 6], budget = { steps = 4 }, repeats = 1 }
problem = { kind = "quadratic" }
optimizer = { lr = 0.01 }
compute = { mode = "emulated", seconds = 0.002 }
algorithm = { kind = ["adpsgd", "dasgd", "sgp", "odsgd"] }
"""

SLURM = f"""
[slurm]
template = "{FAMILY}.sbatch.j2"
time = "10"
ranks_per_node = 2
"""


@pytest.mark.skipif(FAMILY != "mpich", reason="the README installs MPICH")
def test_the_sweep_of_the_readme_ends_in_a_report(slurm: Slurm):
    def run(line, *options):
        _, *words = shlex.split(line, comments=True)
        return slurm.check_output(sys.executable, "-m", "dsgd_bench", *words, *options)

    run(NEW_MACHINE)
    run(PLAN)
    submit = SUBMIT.replace("--nodes 1,2,4,8,16", "--nodes 1,2,4")
    run(submit, "--algorithms=sgp", "--slowdowns=none")
    wait_until(lambda: not slurm.jobs(), 3 * JOB_SECONDS, slurm.printed)
    run(REPORT)
    page = slurm.folder / REPORT.partition("# writes ")[2]
    assert page.is_file()
    winners = [verdict["fastest"] for verdict in read_verdicts(page.parent)]
    assert len(winners) == 3, slurm.printed()
    assert all(winners), slurm.printed()


@pytest.fixture
def partitions(slurm: Slurm):
    """Add a partition for jobs on one node, and one for all larger jobs."""
    limits = {"small": "MaxNodes=1", "large": "MinNodes=2"}
    for name, limit in limits.items():
        slurm.check_output(
            "scontrol", "create", f"PartitionName={name}", "Nodes=ALL", limit
        )
    yield
    slurm.cancel_all()
    for name in limits:
        slurm.check_output("scontrol", "delete", f"PartitionName={name}")


@pytest.mark.usefixtures("partitions")
def test_a_sweep_over_two_partitions_ends_in_one_report(slurm: Slurm):
    study = slurm.write("sweep.toml", STUDY)
    machine = slurm.machine(next(iter(LAUNCHERS.values())))
    common = machine.read_text() + SLURM

    def submit(keys: str):
        machine.write_text(common + keys)
        done = slurm.dsgd_bench("submit", study, "--machine", machine)
        wait_until(lambda: not slurm.jobs(), 3 * JOB_SECONDS, slurm.printed)
        return done

    rejected = submit('partition = "large"\n')
    assert rejected.returncode == 2
    assert "slurm.partitions" in rejected.stderr
    missing = "on 2 ranks: adpsgd (1), dasgd (1), odsgd (1), sgp (1)"
    for command in ("status", "report"):
        printed = slurm.dsgd_bench(command, "results/sweep").stdout
        assert missing in " ".join(printed.split()), slurm.printed()

    assert submit("partitions = { small = 1, large = 4 }\n").returncode == 0
    report = slurm.dsgd_bench("report", "results/sweep")
    assert report.returncode == 0
    assert "missing," not in report.stdout
    assert len(list(slurm.folder.glob("results/sweep/*/READY"))) == 12
    records = sorted(slurm.folder.glob("results/sweep/jobs/*/submitted.json"))
    jobs = [slurm.show(json.loads(path.read_text())["job"]) for path in records]
    assert [job["Partition"] for job in jobs] == ["large", "large", "small"]
    assert {(job["JobState"], job["OverSubscribe"]) for job in jobs} == {
        ("COMPLETED", "NO")
    }


@pytest.mark.skipif(FAMILY != "mpich", reason="this Slurm has only the pmi2 plugin")
def test_the_plain_script_runs_and_a_missed_target_is_no_failure(slurm: Slurm):
    text = STUDY.replace("[2, 4, 6]", "4").replace(', "dasgd", "sgp", "odsgd"', "")
    study = slurm.write("plain.toml", text + "measure = { target = { loss = -1.0 } }\n")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    done = slurm("sbatch", "--parsable", ROOT / "jobs/plain.sbatch", study, PATH=path)
    job = done.stdout.strip()
    assert slurm.wait(job)["JobState"] == "COMPLETED", slurm.output(job)
    assert len(list(slurm.folder.glob("results/plain/*/READY"))) == 1
