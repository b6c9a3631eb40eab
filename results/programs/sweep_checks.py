"""Checks of the sweep's settings, in the simulator and on seeds that no search used.

    python results/programs/sweep_checks.py rivals|ties FOLDER

``rivals`` tries to beat the best all-reduce and the best other algorithm in each
condition on 8 ranks, and runs backup workers. ``ties`` counts how often a single run
marks the best row, and a row that is 1.5 times slower.

A time is the epochs to the target, from `stacked_runs`, times the seconds per epoch of
a short simulation of the trial itself. FOLDER keeps both, so the program resumes.
"""

import argparse
import json
import math
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np
from msgspec.structs import replace
from stacked_runs import Run, train

from dsgd_bench import problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.ties import SPREAD_FACTOR
from dsgd_bench.arrays import Array
from dsgd_bench.config import naming, networks, read_study
from dsgd_bench.config.cells import protocols
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    MeasureSpec,
    SlowdownSpec,
    Trial,
)
from dsgd_bench.study.simulation import simulate_search_run
from dsgd_bench.tools.tuning.backends import SimulatorBackend
from dsgd_bench.trace import merging

CHOOSING_SEEDS, CHECKING_SEEDS = range(500, 502), range(1000, 1020)
RIVAL_SEEDS = 6
TIMED_STEPS = 60


class Simulations:
    """Times to target, whose simulations are stored in a folder."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder

    def _stored(self, name: str, compute: Callable[[], Any]) -> Any:
        path = self._folder / f"{name}.json"
        if not path.exists():
            path.write_text(json.dumps(compute()))
        return json.loads(path.read_text())

    def stacked(self, trial: Trial, runs: Sequence[Run]) -> Array:
        """Return the seconds of each run."""
        plain = simplify(trial)
        name = f"epochs-{trial_id(plain)}-{zlib.crc32(repr(runs).encode())}"
        epochs = self._stored(
            name, lambda: train(plain, runs, lambda _: False).crossings().tolist()
        )
        seconds = self._stored(f"pace-{trial_id(trial)}", lambda: time_epoch(trial))
        return np.array([count * seconds for count in epochs])

    def shipped(self, trial: Trial) -> Array:
        """Return the seconds of a trial as it is, on the `CHECKING_SEEDS`."""
        setting = find_rate(trial), trial.optimizer.momentum
        return self.stacked(trial, [Run(*setting, seed) for seed in CHECKING_SEEDS])

    def direct(self, trial: Trial, seed: int) -> float:
        """Return the seconds of an ordinary simulation."""
        trial = replace(trial, seed=seed)
        run = SimulatorBackend().run
        seconds = self._stored(trial_id(trial), lambda: run(trial, math.inf).seconds)
        return seconds or math.inf


def find_rate(trial: Trial) -> float:
    """Return the rate after its scaling to the global batch."""
    return float(f"{trial.optimizer.scaled_lr(trial.ranks * trial.step_batch):.3g}")


def is_all_reduce(trial: Trial) -> bool:
    """Return whether a trial is a form of all-reduce."""
    return trial.algorithm.kind.startswith("allreduce")


def simplify(trial: Trial) -> Trial:
    """Return a trial that can be stacked, and needs as many epochs."""
    kind = "allreduce" if is_all_reduce(trial) else trial.algorithm.kind
    facts = ALGORITHMS[kind]
    settings = {key: trial.algorithm.settings[key] for key in facts.settings}
    slowdown, seconds = (
        trial.slowdown,
        trial.compute.seconds * trial.compute.accumulation,
    )
    nbytes = 2 * trial.compute.parameters or protocols.MODEL_BYTES
    if facts.synchronous:
        slowdown, seconds, nbytes = SlowdownSpec(), 1.0, protocols.MODEL_BYTES
    return replace(
        trial,
        algorithm=AlgorithmSpec(kind, settings, facts.rule),
        problem=replace(trial.problem, batch=trial.step_batch),
        optimizer=replace(trial.optimizer, lr=1.0, momentum=0.0, reference_batch=0),
        compute=ComputeSpec("emulated", seconds),
        slowdown=slowdown,
        network=replace(trial.network, wire_bytes=nbytes) if trial.network else None,
    )


def time_epoch(trial: Trial) -> float:
    """Return the seconds per epoch in the last two thirds of a short run."""
    steps = TIMED_STEPS * (4 if trial.slowdown.kind == "heavy-tailed" else 1)
    budget = BudgetSpec(samples=steps * trial.ranks * trial.step_batch)
    short = replace(trial, budget=budget, measure=MeasureSpec())
    variables = merging.assemble(simulate_search_run(short, math.inf))
    samples_per_second = 0.0
    for durations in variables["duration"]:
        taken = durations[np.isfinite(durations)]
        samples_per_second += trial.step_batch / taken[len(taken) // 3 :].mean()
    return float(problems.make_for(trial).samples / samples_per_second)


def list_columns() -> dict[tuple[int, str], list[Trial]]:
    """Return the simulated sweep's trials by ranks and condition."""
    columns = defaultdict(list)
    for trial in networks.with_simulated_network(read_study("sweep")).trials:
        is_large = trial.compute.parameters
        condition = "large messages" if is_large else naming.slowdown_label(trial)
        if not ALGORITHMS[trial.algorithm.kind].control:
            columns[trial.ranks, condition].append(trial)
    return dict(sorted(columns.items()))


def list_rivals(trial: Trial) -> Iterator[Trial]:
    """Yield a trial with its own batch, half and twice that, and one rank fewer."""
    yield trial
    count = trial.compute.accumulation
    if count > 1:
        yield replace(trial, compute=replace(trial.compute, accumulation=count // 2))
    else:
        compute = replace(trial.compute, seconds=trial.compute.seconds / 2)
        problem = replace(trial.problem, batch=trial.problem.batch // 2)
        yield replace(trial, compute=compute, problem=problem)
    yield replace(
        trial,
        compute=replace(trial.compute, accumulation=2 * count),
        budget=BudgetSpec(epochs=1.2 * (trial.budget.epochs or 0.0)),
    )
    has_straggler = trial.slowdown.kind == "constant"
    slowdown = SlowdownSpec() if has_straggler else trial.slowdown
    yield replace(trial, ranks=trial.ranks - 1, slowdown=slowdown)


def challenge(trial: Trial, simulations: Simulations) -> str:
    """Describe a trial's median time, and that of the best other setting."""
    effective_rate = find_rate(trial) / (1 - trial.optimizer.momentum)
    momenta: tuple[float, ...] = (0.6, 0.8, 0.92)
    if trial.algorithm.kind == "odsgd-colocated":  # see `train`
        momenta = (trial.optimizer.momentum,)
    tried = []
    for rival in list_rivals(trial):
        center = effective_rate * math.sqrt(rival.step_batch / trial.step_batch)
        settings = [
            (round(center * factor * (1 - momentum), 4), momentum)
            for momentum, factor in product(momenta, (0.6, 0.85, 1.2, 1.7))
        ]
        runs = [Run(*pair, seed) for pair in settings for seed in CHOOSING_SEEDS]
        means = simulations.stacked(rival, runs).reshape(len(settings), -1).mean(axis=1)
        tried.append((means.min(), rival, settings[means.argmin()]))
    _, rival, (lr, momentum) = min(tried, key=lambda entry: entry[0])
    runs = [Run(lr, momentum, seed) for seed in CHECKING_SEEDS[:RIVAL_SEEDS]]
    theirs = np.median(simulations.stacked(rival, runs))
    ours = np.median(simulations.shipped(trial)[:RIVAL_SEEDS])
    return (
        f"{naming.algorithm_label(trial)}: {ours:.3f} s; with {rival.ranks} ranks, "
        f"batch {rival.step_batch}, rate {lr}, momentum {momentum}: {theirs:.3f} s; "
        f"gain {ours / theirs:.2f}"
    )


def check_rivals(simulations: Simulations) -> None:
    """Print the attempts on each condition of the largest size."""
    for (ranks, condition), trials in list_columns().items():
        if ranks != 8:
            continue
        print(condition)
        trials.sort(key=lambda trial: np.median(simulations.shipped(trial)))
        baseline = next(trial for trial in trials if is_all_reduce(trial))
        other = next(trial for trial in trials if not is_all_reduce(trial))
        for trial in baseline, other:
            print(" ", challenge(trial, simulations), flush=True)
        settings = {"servers": 1, "backups": 1}
        algorithm = AlgorithmSpec(
            "ssgd-backup", settings, ALGORITHMS["ssgd-backup"].rule
        )
        backup = replace(baseline, algorithm=algorithm)
        times = [simulations.direct(backup, x) for x in CHECKING_SEEDS[:RIVAL_SEEDS]]
        print(f"  one backup worker and one server: {np.median(times):.3f} s")


def check_ties(simulations: Simulations) -> None:
    """Print the share of single runs that mark the best row, and a slow one."""
    best_marks, slow_marks, borderline_marks = [], [], []
    for column, trials in list_columns().items():
        logs = np.log([simulations.shipped(trial) for trial in trials])
        medians = np.median(logs, axis=1)
        searches = [trial.tuning for trial in trials]
        spreads = np.array([x.spread if x and x.spread else 0.0 for x in searches])
        margins = SPREAD_FACTOR * np.hypot(spreads[:, None], spreads[logs.argmin(0)])
        limits = logs.min(axis=0) + margins
        best, second = np.argsort(medians)[:2]
        slow = medians[best] + math.log(1.5)
        best_marks += list((logs <= limits)[best])
        slow_marks += list((logs <= limits)[medians >= slow].ravel())
        shifted = logs[second] - medians[second] + slow
        others = np.delete(logs, second, axis=0).min(axis=0)
        borderline_marks += list(shifted <= others + margins[second])
        print(*column)
        for trial, row, median in zip(trials, logs, medians, strict=True):
            label, missed = naming.algorithm_label(trial), np.isinf(row).sum()
            print(f"  {label}: {math.exp(median):.3f} s, {missed} missed", flush=True)
    print(f"the best row is marked in {np.mean(best_marks):.1%}")
    print(f"a row at least 1.5 times slower in {np.mean(slow_marks):.1%}")
    print(f"the runner-up, made 1.5 times slower, in {np.mean(borderline_marks):.1%}")


def main() -> None:
    """Run one of the checks."""
    checks = {"rivals": check_rivals, "ties": check_ties}
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("check", choices=checks)
    parser.add_argument("folder", type=Path)
    arguments = parser.parse_args()
    checks[arguments.check](Simulations(arguments.folder))


if __name__ == "__main__":
    main()
