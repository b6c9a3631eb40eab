"""The cost of the confirmed sweep on 1, 2 and 4 simulated nodes, and its probed forms.

    python results/programs/cluster_sweep.py FOLDER

For each link rate, one command probes, trains and confirms. Every form that its probes
have passed over then trains on the same seed, until it can no longer beat the chosen
one by `MARGIN`. A second call with the same FOLDER resumes.
"""

import gc
import json
import math
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np
from msgspec import structs
from result_files import markdown, read_rows
from sweep_results import Record, write_records

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.metrics.trace_metrics import target_metrics
from dsgd_bench.cli import dispatch
from dsgd_bench.cli.exit_codes import TARGET_MISSED
from dsgd_bench.cli.request_options import read_request
from dsgd_bench.config import naming
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import simulation
from dsgd_bench.study.experiments import read_experiment
from dsgd_bench.study.resolution import resolve
from dsgd_bench.sweep.forms import identify_family
from dsgd_bench.sweep.probes import build_probe
from dsgd_bench.trace import merging, open_trace, time_to_target
from dsgd_bench.trace.reader import Trace
from dsgd_bench.trace.trials import PROBES, TrialLocator

COSTS, FORMS = "reference/cluster-sweep.csv", "reference/cluster-sweep-forms.csv"

NETWORKS = "ethernet-100", "ethernet-10"

OPTIONS = (
    *("--parameters=25.6M", "--gradient-time=87ms", "--probe-forms", "--confirm"),
    *("--set=network.ranks_per_node=4", "--set=network.update.rate=100e9"),
    *("--set=study.nodes=1,2,4", "--set=study.ranks_per_worker=1", "-j1"),
)

SETUP_SECONDS = 5.2
"""Launch, set-up and evaluation of a trial with 25.6M parameters: the median of three
on two nodes of the emulated Slurm."""

MARGIN = 1.1


def list_words(network: str) -> list[str]:
    """Return the arguments of the user's command."""
    return ["simulate", "sweep", *OPTIONS, f"--set=network.preset={network}"]


def simulate(network: str, results: Path) -> None:
    """Run the user's command."""
    command = ["dsgd-bench", *list_words(network), f"--results={results}"]
    process = subprocess.run(command, check=False)
    if process.returncode != TARGET_MISSED:
        process.check_returncode()


def list_costs(network: str, results: Path) -> Iterator[Record]:
    """Yield the runs and the simulated seconds of each stage of each job."""
    lengths = defaultdict(list)
    # The answer has copies of the race's runs.
    for path in {x.parent.name: x for x in results.rglob("trace.h5")}.values():
        trace = open_trace(path)
        stage = "confirmation" if trace.trial.repeat else "trials"
        key = trace.trial.planned_nodes, "probes" if PROBES in path.parts else stage
        lengths[key].append(np.nanmax(trace["start"] + trace["duration"]))
    for (nodes, stage), seconds in sorted(lengths.items()):
        job = {"network": network, "nodes": nodes, "stage": stage}
        yield job | {"runs": len(seconds), "seconds": f"{sum(seconds):.0f}"}


def train_until(trial: Trial, limit: float, folder: Path) -> float:
    """Return a form's time to target, or infinity if that is above `limit`."""
    trial = structs.replace(
        trial,
        budget=structs.replace(
            trial.budget, seconds=limit if limit < math.inf else None
        ),
        measure=structs.replace(trial.measure, snapshots=3),
    )
    record = folder / f"{trial_id(trial)}.json"
    if not record.exists():
        with np.errstate(all="ignore"):
            variables = merging.assemble(simulation.simulate_curve(trial))
            seconds = time_to_target.compute(variables, trial).seconds
        record.write_text(json.dumps(seconds))
    return json.loads(record.read_text()) or math.inf


def read_seconds(trace: Trace) -> float:
    """Return a trial's time to target; infinity if it missed."""
    return target_metrics(trace).seconds or math.inf


def list_rivals(forms: Sequence[Trial], results: Path) -> Sequence[Trial]:
    """Return a row's forms that can win; 16 bits cannot if they shorten no step."""
    if ALGORITHMS[forms[0].algorithm.kind].loses_messages:  # they also lower staleness
        return forms
    places, steps = TrialLocator(results / "sweep" / PROBES), {}
    for form in forms:
        if form.compute.accumulation == 1:
            trace = open_trace(places.of(build_probe(form)).trace)
            steps[form.cell.is_wide] = np.nanmean(trace["duration"])
    is_wide_best = steps.get(True) == min(steps.values())
    return [form for form in forms if form.cell.is_wide or not is_wide_best]


def compare_forms(network: str, results: Path) -> Iterator[Record]:
    """Yield each cell's chosen form, and any other that is faster by `MARGIN`."""
    cells, candidates = defaultdict(list), defaultdict(list)
    for trace in map(open_trace, sorted(results.glob("sweep/*/trace.h5"))):
        if trace.trial.cell.role and not trace.trial.repeat:
            cells[identify_family(trace.trial)].append(trace)
    arguments = dispatch.parser("simulate").parse_args(list_words(network))
    study = resolve(read_request(arguments, "simulate")).study
    for form in read_experiment(study).candidates:
        candidates[identify_family(form)].append(form)
    for family, traces in cells.items():
        chosen = min(traces, key=read_seconds)
        trial, seconds = chosen.trial, read_seconds(chosen)
        trained = [trace.trial.algorithm for trace in traces]
        limit, faster = seconds / MARGIN, ""
        for form in list_rivals(candidates[family], results):
            if form.algorithm in trained:
                continue
            if (other := train_until(form, limit, results)) < limit:
                limit, faster = other, naming.algorithm_label(form)
        yield {
            "network": network,
            "nodes": trial.planned_nodes,
            "slowdown": naming.slowdown_label(trial),
            "chosen": naming.algorithm_label(trial),
            "seconds": f"{seconds:.4g}",
            "faster": faster,
            "faster seconds": f"{limit:.4g}" if faster else "",
        }


def cluster_sweep_table() -> str:
    """Return each network's node-hours, largest job and share of well-chosen forms."""
    lines = []
    for network in NETWORKS:
        jobs: dict[int, float] = defaultdict(float)
        for row in read_rows(COSTS):
            if row["network"] == network:
                setup = SETUP_SECONDS * int(row["runs"])
                jobs[int(row["nodes"])] += float(row["seconds"]) + setup
        hours = sum(nodes * seconds for nodes, seconds in jobs.items()) / 3600
        cells = [row for row in read_rows(FORMS) if row["network"] == network]
        cells = [row for row in cells if row["faster"] or row["seconds"] != "inf"]
        good = sum(not row["faster"] for row in cells)
        minutes = f"{jobs[max(jobs)] / 60:.0f} min"
        lines.append((network, f"{hours:.1f}", minutes, f"{good} of {len(cells)}"))
    header = "network", "node-hours", "job on 4 nodes", "forms within 10 % of the best"
    return markdown(header, lines)


TABLES = (cluster_sweep_table,)


def main(folder: Path) -> None:
    """Measure the costs first, because the other forms take much longer."""
    for network in NETWORKS:
        simulate(network, folder / network)
    gc.freeze()
    for name, measure in (COSTS, list_costs), (FORMS, compare_forms):
        write_records(name, [row for x in NETWORKS for row in measure(x, folder / x)])
    print(cluster_sweep_table())


if __name__ == "__main__":
    main(Path(sys.argv[1]))
