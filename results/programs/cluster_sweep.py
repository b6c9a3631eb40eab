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
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from typing import cast

import numpy as np
from msgspec import structs
from result_files import markdown, read_rows
from sweep_results import Record, write_records

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.metrics.trace_metrics import target_metrics
from dsgd_bench.cli.exit_codes import TARGET_MISSED
from dsgd_bench.config import naming
from dsgd_bench.config.cells import form_choice, open_forms
from dsgd_bench.config.cells.open_forms import build_probe
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.trial import FormChoice, Trial
from dsgd_bench.study import simulation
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


def simulate(network: str, results: Path) -> None:
    """Run the user's command."""
    command = ["dsgd-bench", "simulate", "sweep", *OPTIONS, f"--results={results}"]
    process = subprocess.run([*command, f"--set=network.preset={network}"], check=False)
    if process.returncode != TARGET_MISSED:
        process.check_returncode()


def list_costs(network: str, results: Path) -> Iterator[Record]:
    """Yield the runs and the simulated seconds of each stage of each job."""
    lengths = defaultdict(list)
    for path in results.rglob("trace.h5"):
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
        choice=None,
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


def list_widths(trial: Trial, results: Path) -> tuple[str, ...]:
    """Return the widths that can win; 16 bits cannot if they never shorten a step."""
    choice = cast(FormChoice, trial.choice)
    if ALGORITHMS[trial.algorithm.kind].loses_messages:  # they also lower staleness
        return choice.widths
    places, steps = TrialLocator(results / "sweep" / PROBES), []
    for width in choice.widths:
        probe = build_probe(trial, choice.accumulations[0], width)
        steps.append(np.nanmean(open_trace(places.of(probe).trace)["duration"]))
    return choice.widths[:1] if steps[0] == min(steps) else choice.widths


def compare_forms(network: str, results: Path) -> Iterator[Record]:
    """Yield each cell's chosen form, and any other that is faster by `MARGIN`."""
    cells = defaultdict(list)
    for trace in map(open_trace, sorted(results.glob("sweep/*/trace.h5"))):
        if trace.trial.choice and not trace.trial.repeat:
            plain = structs.replace(trace.trial.with_open_form(), choice=None)
            cells[form_choice.identify_row(plain)].append(trace)
    for traces in cells.values():
        chosen = min(traces, key=read_seconds)
        trial, seconds = chosen.trial, read_seconds(chosen)
        trained = [trace.trial.algorithm for trace in traces]
        limit, faster = seconds / MARGIN, ""
        choice = cast(FormChoice, trial.choice)
        for count, width in product(choice.accumulations, list_widths(trial, results)):
            form = trial.with_form(open_forms.find_option(trial, count, width), width)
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
