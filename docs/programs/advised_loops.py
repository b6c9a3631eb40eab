"""Throughput of ordinary scripts with the calls that the standard benchmark prints.

    python docs/programs/advised_loops.py WORK

runs the undisturbed benchmark on four emulated hosts, and then each row's advised form
and accumulation in `advised_loops_rank`, beside DDP. It needs root, PyTorch and an idle
machine, and sets no MPI variable. A transfer of the model lasts as many gradients as
one of ResNet-50 at 1 Gbit/s.
"""

import csv
import json
import os
import subprocess
import sys
from pathlib import Path
from statistics import median

from result_files import DATA, ROOT, markdown, read_rows

from dsgd_bench.config.standard.benchmark_forms import FORMS
from dsgd_bench.config.standard.training_call import format_training_call
from dsgd_bench.host.placement import SHARED_CORES_VARIABLE

FILE = "reference/advised-loops.csv"
HOSTS_SCRIPT = ROOT / "jobs/emulate/hosts.sh"
RANK_PROGRAM = Path(__file__).with_name("advised_loops_rank.py")

HOSTS, BANDWIDTH, PARAMETERS, GRADIENT_SECONDS, BATCH = 4, "40mbit", 2**18, 0.0218, 32

SETTINGS = {
    "benchmark.gradients": "emulated",
    "benchmark.config_seconds": 12,
    "problem.dimension": PARAMETERS,
    "compute.seconds": GRADIENT_SECONDS,
    "slowdown.kind": "none",
}


def run_on_hosts(*arguments: str | Path) -> None:
    """Run Python on every host."""
    launcher = HOSTS_SCRIPT, "run", "ctl", "mpiexec", "-n", str(HOSTS)
    subprocess.run([*launcher, sys.executable, "-m", "mpi4py", *arguments], check=True)


def measure(work: Path) -> list[dict[str, object]]:
    """Return the advised and the delivered throughput of each row."""
    options = (f"--set={key}={value}" for key, value in SETTINGS.items())
    run_on_hosts("-m", "dsgd_bench", "run", "standard", *options, "--results", work)
    summary = json.loads(next(work.glob("*/summary.json")).read_text("utf-8"))
    forms = {(form.row, form.name): form for form in FORMS}
    loops = [
        {
            "form": form.title,
            "accumulation": entry["accumulation"],
            "derived": entry["derived"],
            "advised": entry["samples_per_second"],
            "call": format_training_call(form, BATCH, entry["accumulation"]),
        }
        for entry in summary["studies"][0]["winners"][0]["ranking"]
        if (form := forms.get((entry["row"], entry["form"])))
    ]
    (work / "loops.json").write_text(json.dumps(loops), "utf-8")
    run_on_hosts(RANK_PROGRAM, work / "loops.json", work / "runs.json")
    runs: list[dict[str, object]] = json.loads((work / "runs.json").read_text("utf-8"))
    return runs


def advised_loops_table() -> str:
    """Return the median samples per second of the scripts, beside the advised ones."""
    runs, rows = read_rows(FILE), []
    for form, run in {run["form"]: run for run in runs}.items():
        rate = median(float(x["delivered"]) for x in runs if x["form"] == form)
        advice = ["", ""]
        if advised := float(run["advised"] or 0):
            mark = ", derived" if run["derived"] == "True" else ""
            advice = [f"{advised:,.0f}{mark}", f"{rate / advised:.2f}"]
        rows.append([form, run["accumulation"], f"{rate:,.0f}", *advice])
    return markdown(("form", "micro-batches", "samples/s", "advised", "ratio"), rows)


def main(work: str) -> None:
    """Measure all rows, and store every run."""
    os.environ.setdefault("DSGD_BENCH_HOSTS", "advised-")
    os.environ |= {SHARED_CORES_VARIABLE: "1", "OMP_NUM_THREADS": "1"}
    try:
        options = "-n", str(HOSTS), "--bandwidth", BANDWIDTH
        subprocess.run([HOSTS_SCRIPT, "up", *options], check=True)
        runs = measure(Path(work).resolve())
    finally:
        subprocess.run([HOSTS_SCRIPT, "down"], check=True)
    with (DATA / FILE).open("w", encoding="utf-8", newline="") as file:
        columns = "form", "accumulation", "derived", "advised", "delivered"
        writer = csv.DictWriter(
            file, columns, extrasaction="ignore", lineterminator="\n"
        )
        writer.writeheader()
        writer.writerows(runs)
    print(advised_loops_table())


if __name__ == "__main__":
    main(*sys.argv[1:])
