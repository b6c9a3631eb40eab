"""Small samples of every stored format, written by the package that is imported.

Each function works in the current directory, and returns for each of its formats the
sample files and the types that are serialized into them.
"""

import os
import shutil
import subprocess
import sys
from contextlib import redirect_stdout
from io import StringIO
from pathlib import Path
from unittest import mock

from dsgd_bench.batch.records import JobRecord
from dsgd_bench.cli import dispatch
from dsgd_bench.host.provenance import GitCommit, Provenance
from dsgd_bench.spec.cell import Omission
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine_profile import MachineProfile
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.spec.tuning import SearchRecord
from dsgd_bench.study.reuse import input_fingerprints
from dsgd_bench.study.submission.plan_job import PlanRequest
from dsgd_bench.trace.command_record import ConfirmationRecord
from dsgd_bench.trace.variables import VARIABLES
from tests.integration.compat import (
    additions,
    ballast_checkpoints,
    later_additions,
    long_trials,
    offered_clusters,
    offered_workloads,
    record_data,
    seed_records,
    standard_results,
    workload_records,
)
from tests.support.communication.benchmark_logs import nccl_log
from tests.support.paths import ROOT

SAVING = """\
algorithm = { kind = ["allreduce", "asgd"] }
measure = { target = { loss = 2.0 }, snapshots = 4, save_models = true }
failures = { events = ["0.03,1,down", "0.08,1,up"], stall_seconds = 0.01 }
"""

BENCHMARK = (
    *("simulate", "standard", "--nodes=2", "--set=network.preset=ethernet-10"),
    *("--set=algorithm.kind=allreduce", '--set=slowdown=[{kind="none"}]'),
    *("--set=study.repeats=1", "--set=study.budget.seconds=2"),
    '--set=network.rates=["0,1,5e9"]',
)


def run(*arguments):
    """Run a command in this process, without figures."""
    with (
        redirect_stdout(StringIO()),
        mock.patch("dsgd_bench.report.figures.registry.plan_figures", return_value=()),
        mock.patch.dict(os.environ),
    ):
        if status := dispatch.main([*arguments]):
            raise RuntimeError(f"{' '.join(arguments)} ended with status {status}")


def files(*patterns):
    """Return the files that match, of which each pattern must have one."""
    found = [sorted(Path().glob(pattern)) for pattern in patterns]
    if not all(found):
        raise FileNotFoundError(f"no sample matches one of {patterns}")
    return [path for paths in found for path in paths]


def write_results():
    Path("saving.toml").write_text(long_trials.STUDY + SAVING)
    run("simulate", "saving.toml", "-j1", "--results=finished")
    run(*BENCHMARK, "-j1", "--results=finished")
    run("archive", "finished/saving")
    run("bundle", "finished/saving", "--out=bundle.tar.gz")
    variables = {
        f"{name} {shape} [{unit}]" for name, (shape, unit, _) in VARIABLES.items()
    }
    return {
        "trace": [*files("finished/*/*/trace.h5"), variables, Job, Provenance],
        "summary": files("finished/*/summary.json"),
        "record of commands": [
            *files("finished/saving/commands.json"),
            ConfirmationRecord,
            Omission,
        ],
        "saved model": files("finished/saving/*/model-*"),
        "archive": files("archive.db"),
        "bundle": files("bundle.tar.gz"),
    }


def write_checkpoints():
    for name, case in long_trials.STOPPED.items():
        long_trials.record_stopped(name, *case)
    ballast_checkpoints.record_stopped("allreduce")
    return {
        "checkpoint": files("results/*/*/checkpoint/*", "results/*/*/progress/*"),
        "rank file": files("resumed/*/*/rank-*"),
    }


def write_searches():
    Path("search.toml").write_text(additions.INPUTS["search.toml"])
    Path("factors.toml").write_text(later_additions.INPUTS["factors.toml"])
    run("tune", "search.toml", "-j1", "--out=tuned.toml")
    with mock.patch("dsgd_bench.tools.api.sample_factors.write_figure"):
        run(*later_additions.EFFICIENCY)
    return {
        "tuned study": [*files("tuned.toml"), SearchRecord],
        "search log": files("results/search-logs/*/*.jsonl"),
        "efficiency file": files("factors.csv"),
    }


def write_machine_files():
    Path("nccl.out").write_text(nccl_log())
    run("probe", "--from", "nccl.out", "-o", "profile.json")
    Path("job.toml").write_text(long_trials.STUDY + 'algorithm.kind = "sgp"\n')
    record_data.record_job("submit", "job.toml", "--machine=slurm-cpu")
    job = "results/job/jobs/0001-*"
    snapshot = files(f"{job}/snapshot-format", f"{job}/trials.*", f"{job}/sources.*")
    request = {f"plan.json: {name}" for name in PlanRequest.__struct_fields__}
    request |= {f"plan.json: study/{name}" for name in Study.__struct_fields__}
    return {
        "machine profile": [*files("profile.json"), MachineProfile],
        "job snapshot": [*snapshot, JobRecord, Trial, request],
        "commit file": [GitCommit],
    }


def write_loop_states():
    script = Path(__file__).with_name("checkpoint_files.py")
    programs = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    paths = [os.environ.get("PYTHONPATH"), str(ROOT)]
    subprocess.run(
        [
            shutil.which("mpiexec", path=programs),
            "-n",
            "2",
            sys.executable,
            "-P",
            str(script),
        ],
        env=os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, paths))},
        check=True,
        timeout=record_data.TIMEOUT,
    )
    return {
        "training-loop state": files("rank-*.pt"),
        "gathered training-loop state": files("gathered-*.pt"),
    }


def write_images():
    standard_results.write_images()
    Path("images.toml").write_text(standard_results.INPUTS["images.toml"])
    run("simulate", "images.toml", "-j1")
    return {"record of images": files("results/images/images.json")}


def write_offer():
    offered_workloads.record_offer()
    return {"offered workload": [offered_workloads.describe_offer()]}


def write_cluster():
    return {"cluster of an offer": [offered_clusters.record_cluster()]}


def write_fingerprints():
    input_fingerprints.write(Path(), {("table.csv", "0" * 64): "1" * 64})
    return {"record of input fingerprints": files(input_fingerprints.RECORD_FILE)}


def write_workload_record():
    return {"record of a workload": workload_records.record_workload()}


def write_seed_record():
    return {"record of simulated seeds": seed_records.record_seeds()}


def write_benchmark_record():
    standard_results.record_benchmark_record()
    return {"record of a benchmark": files("results/standard/benchmark.json")}


WITHOUT_TORCH = (
    write_results,
    write_checkpoints,
    write_searches,
    write_machine_files,
    write_fingerprints,
    write_benchmark_record,
    write_seed_record,
    write_workload_record,
)
WITH_TORCH = (write_loop_states, write_images, write_offer, write_cluster)
