"""Record the header of ``summary.csv`` and the FOM names of many sweeps.

To add a release, raise ``__version__`` and run this in the repository:

    python -m tests.integration.compat.sweep_columns

It writes ``sweep-columns-VERSION.tar.xz`` into ``data/``, where the test finds it, and
never replaces a record. ``README.md`` shows how to record an earlier source tree.
A sweep that the release rejects is left out, so `SWEEPS` may have later options.
"""

import io
import json
import re
import shlex
import shutil
import sys
import tempfile
from contextlib import chdir, redirect_stdout, suppress
from pathlib import Path
from unittest.mock import patch

from dsgd_bench import __version__
from dsgd_bench.analysis.aggregation import trial_info
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.cli import dispatch
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.export import summary_files
from dsgd_bench.report.export.fom import fom_lines
from dsgd_bench.report.study import StudyReport
from tests.integration.compat import record_data
from tests.integration.compat.released_data import DATA

PLANNED, ON_MPI = "simulate sweep --dry-run", "plan sweep"
TINY = (
    "simulate sweep --set study.ranks=2 --set measure.target.loss=2.0"
    " --set study.budget.samples=80"
)
SGP, FOUR_RANKS = "--algorithms sgp", "--set study.ranks=4"
PAIRS, RESNET = (
    "--set study.ranks_per_worker=2",
    "--parameters 25.6M --gradient-time 87ms",
)

SWEEPS = {
    "default": PLANNED,
    "on MPI": f"{ON_MPI} {SGP} --nodes 2,4 --machine slurm-cpu",
    "large": f"{ON_MPI} {SGP} --size large --slowdowns none"
    " --set problem.data=generated --set problem.samples=1024 --set study.ranks=2",
    "slowdowns": f"{PLANNED} {SGP} {FOUR_RANKS} --slowdowns 4x,delays",
    "link rates": f"{PLANNED} {SGP} {FOUR_RANKS} --slowdowns none,1Gbit,100Mbit",
    "model": f"{PLANNED} --algorithms dasgd --ranks 16 --slowdowns none {RESNET}",
    "two models": f"{PLANNED} {SGP} {FOUR_RANKS} --slowdowns 4x --parameters 1M,25M",
    "critical batch": f"{PLANNED} {SGP} --ranks 4,64 --slowdowns none"
    " --critical-batch 800 --batch 16",
    "added": f"{PLANNED} {SGP} {FOUR_RANKS} --slowdowns none --add dpsgd"
    " --add-set graph=complete",
    "optimizer": f"{PLANNED} {SGP} {FOUR_RANKS} --slowdowns delays --optimizer adamw"
    " --set optimizer.lr=0.01 --set measure.target.loss=0.5",
    "nodes": f"{PLANNED} --algorithms adpsgd --nodes 4 --profile nvlink-infiniband"
    " --slowdowns none,delays",
    "groups": f"{PLANNED} --algorithms dasgd,odsgd --set study.ranks=4,8 {PAIRS}",
    "groups, accumulating": f"{PLANNED} {SGP} {FOUR_RANKS} {PAIRS}"
    " --slowdowns none,large-messages --set measure.target.loss=1.2",
    "groups, critical batch": f"{PLANNED} {SGP} --slowdowns none {PAIRS}"
    " --critical-batch 800 --batch 16",
    "groups and single ranks": f"{PLANNED} {SGP} {FOUR_RANKS} --slowdowns delays"
    " --set study.ranks_per_worker=1,2 --set study.budget.epochs=12",
    "groups, skewed": f"{PLANNED} {SGP} {FOUR_RANKS} --slowdowns none {PAIRS}"
    " --set problem.shards.by=even,dirichlet",
    "target steps": f"{PLANNED} {SGP} {FOUR_RANKS} --slowdowns none --target-steps 20"
    " --set problem.data=generated",
    "workload": f"{ON_MPI} {SGP} {FOUR_RANKS} --slowdowns delays --optimizer adamw"
    " --workload workload.py:make --precision bfloat16 --set optimizer.lr=0.01"
    " --set measure.target.loss=0.5 --set study.budget.steps=20",
    "probed": f"{TINY} {SGP} --slowdowns large-messages --probe-forms",
    "contenders": f"{TINY} {SGP} --slowdowns none --contenders",
    "confirmed": f"{TINY} --algorithms adpsgd --slowdowns 4x --confirm",
    "repeated": f"{TINY} {SGP} --slowdowns none --until-significant 2",
    "tuned": f"{TINY} {SGP} --slowdowns none --tune --set tune.trials=4",
}
"""Commands that together use every option of the sweep; most only plan their trials."""


def describe(command):
    """Return the header and FOM names of a command; None if it is rejected."""
    words = shlex.split(command)
    if "--workload" in words:
        dispatch.main(["new", "workload", "workload.py"])
    if "--dry-run" in words or words[0] == "plan":
        return describe_plan(words)
    return describe_output(words)


def describe_plan(words):
    with (
        patch("dsgd_bench.cli.commands.plan.print_plan") as print_plan,
        suppress(SystemExit),  # an unknown option
    ):
        dispatch.main(words)
    if not print_plan.called:
        return None
    runs = [
        RunMetrics(trial_info(trial, "sweep"), "missed", "", "")
        for trial in print_plan.call_args.args[0].trials
    ]
    study = StudyReport.of(CollectedTrials(Path("sweep"), "virtual", runs))
    lines = "\n".join(fom_lines(runs, [], []))
    return collect_names(summary_files.to_csv([study]), lines)


def describe_output(words):
    with (
        patch("dsgd_bench.report.figures.registry.plan_figures", return_value=()),
        redirect_stdout(io.StringIO()) as output,
        suppress(SystemExit),
    ):
        if dispatch.main([*words, "-j", "1"]) not in (0, 4):
            return None
        (summary,) = Path("results").glob("*/summary.csv")
        return collect_names(summary.read_text(), output.getvalue())
    return None


def collect_names(table, output):
    names = re.findall(r"^FOM (\S+)", output, re.MULTILINE)
    return {"header": table.partition("\n")[0].split(","), "fom": sorted(set(names))}


def main():
    fixture = f"sweep-columns-{__version__}"
    path = DATA / f"{fixture}.tar.xz"
    if path.exists():  # an unreleased tree still has the latest release's version
        sys.exit(
            f"{path} exists: raise __version__, or remove it to record the tree of "
            f"release {__version__} again"
        )
    recorded = {}
    for name, command in SWEEPS.items():
        with tempfile.TemporaryDirectory() as folder, chdir(folder):
            if names := describe(command):
                recorded[name] = names
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        Path("names.json").write_text(json.dumps(recorded, indent=1))
        record_data.pack(fixture)
        shutil.move(path.name, path)
    print(f"recorded {len(recorded)} of {len(SWEEPS)} sweeps in {path}")


if __name__ == "__main__":
    main()
