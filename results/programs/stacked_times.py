"""Simulated times to target of many seeds, at the cost of few simulations.

A time is the epochs to the target, from stacked runs, times the seconds per epoch of a
short simulation of the trial itself. The seeds of a stack share its delays.
"""

import json
import math
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from msgspec.structs import replace

from dsgd_bench import problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Array
from dsgd_bench.config.cells import protocols
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io import files
from dsgd_bench.io.omission_reason import FAILURE_CAUSE
from dsgd_bench.spec import communication
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.network import DEFAULT_PRESET, get_preset
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    MeasureSpec,
    ShardsSpec,
    SlowdownSpec,
    Study,
    Trial,
)
from dsgd_bench.study import places
from dsgd_bench.study.driver import Driver, Place
from dsgd_bench.study.experiments import read_experiment
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.study.simulation import simulate_search_run
from dsgd_bench.study.stacked.problem import RunSettings
from dsgd_bench.study.stacked.runs import train
from dsgd_bench.sweep import plan
from dsgd_bench.sweep.stages import Batch, Purpose, Run, drive
from dsgd_bench.trace import merging

TIMED_STEPS, TIMED_GRADIENTS = 60, 1920
"""The steps of that short simulation; many ranks need fewer, down to a quarter."""


def plan_trials(study: Study, results: Path) -> Sequence[Trial]:
    """Simulate a study's pilot and probes, and return the trials that would train."""
    trials: list[Trial] = []
    with places.in_simulator(study, SilentDisplay(), processes=1) as execute:
        driver = Driver(study, Place(results, Machine(), execute))

        def obtain(batch: Batch) -> Sequence[Run] | None:
            if batch.purpose is not Purpose.ANSWER:
                return driver.obtain(batch)
            for _, reason in batch.omitted:
                if reason.cause == FAILURE_CAUSE:
                    raise SystemExit(str(reason))
            trials.extend(batch.trials)
            return None

        drive(plan.sweep(read_experiment(study)), obtain)
    return trials


class Simulations:
    """Times to target, whose simulations are stored in a folder."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder

    def store(self, name: str, compute: Callable[[], Any]) -> Any:
        """Return a result, which is computed only once."""
        path = self._folder / f"{name}.json"
        if not path.exists():
            files.write_text(path, json.dumps(compute()))  # other processes read it
        return json.loads(path.read_text())

    def count_epochs(self, trial: Trial, runs: Sequence[RunSettings]) -> list[float]:
        """Return the epochs of each run."""
        plain = simplify(trial)
        name = f"epochs-{trial_id(plain)}-{zlib.crc32(repr(runs).encode())}"
        epochs: list[float] = self.store(name, lambda: _train_stack(plain, runs))
        return epochs

    def time_runs(self, trial: Trial, runs: Sequence[RunSettings]) -> Array:
        """Return the seconds of each run."""
        epochs = self.count_epochs(trial, runs)
        seconds: Array = np.multiply(epochs, self.time_epoch(trial))
        return seconds

    def time_epoch(self, trial: Trial) -> float:
        """Return the seconds of an epoch."""
        problem = problems.make_for(trial)
        work = trial.algorithm, trial.compute, trial.problem.batch
        timing = work, trial.slowdown, trial.ranks, trial.network
        size = trial.compute.parameters or problem.dimension
        name = f"pace-{size}-{zlib.crc32(repr(timing).encode())}"
        return problem.samples * float(self.store(name, lambda: _time_sample(trial)))


def is_all_reduce(kind: str) -> bool:
    """Return whether an algorithm is a form of all-reduce."""
    return kind.startswith("allreduce")


def queue_broadcasts(trial: Trial) -> Trial:
    """Return a trial whose messages queue at the links, if all ranks send to all.

    Sharing the links fairly among them takes CPU time cubic in the number of ranks.
    """
    if trial.network and ALGORITHMS[trial.algorithm.kind].loses_messages:
        return replace(trial, network=replace(trial.network, model="ports"))
    return trial


def simplify(trial: Trial) -> Trial:
    """Return a trial that can be stacked, and needs as many epochs."""
    kind, ranks, batch = trial.algorithm.kind, trial.ranks, trial.step_batch
    if is_all_reduce(kind):
        kind = "allreduce"
        if trial.problem.shards == ShardsSpec():
            ranks, batch = 1, round(ranks * trial.mean_step_batch)
    facts, slowdown = ALGORITHMS[kind], trial.slowdown
    settings = {key: trial.algorithm.settings[key] for key in facts.settings}
    seconds = trial.compute.seconds * trial.compute.accumulation
    sent = communication.sent_fraction(trial.algorithm.settings, trial.problem.dtype)
    nbytes = round(4 * sent * trial.compute.parameters)
    network, group_size = trial.network, trial.ranks_per_worker
    if facts.synchronous:
        slowdown, seconds, nbytes = SlowdownSpec(), 1.0, protocols.MODEL_BYTES
        network, group_size = get_preset(DEFAULT_PRESET), 1
    return replace(
        trial,
        ranks=ranks,
        ranks_per_worker=group_size,
        algorithm=AlgorithmSpec(kind, settings, facts.rule),
        problem=replace(trial.problem, batch=batch),
        compute=ComputeSpec("emulated", seconds),
        slowdown=slowdown,
        network=replace(network, wire_bytes=nbytes) if network else None,
        choice=None,
    )


def _train_stack(trial: Trial, runs: Sequence[RunSettings]) -> list[float]:
    """Return the epochs to the target of each run."""
    if len(runs) > 1 and trial.problem.kind == "torch":  # each may end at its crossing
        return [_train_stack(trial, [run])[0] for run in runs]
    curves = train(trial, runs, find_end=lambda done: max(c.crossing for c in done))
    return [curve.crossing for curve in curves]


def _time_sample(trial: Trial) -> float:
    """Return the seconds per sample in the last two thirds of a short run."""
    steps = min(TIMED_STEPS, max(TIMED_STEPS // 4, TIMED_GRADIENTS // trial.ranks))
    keeps_step = ALGORITHMS[trial.algorithm.kind].keeps_step is not False
    if trial.slowdown.kind == "heavy-tailed" and (keeps_step or steps == TIMED_STEPS):
        steps *= 4
    budget = BudgetSpec(samples=steps * trial.ranks * trial.step_batch)
    short = replace(trial, budget=budget, measure=MeasureSpec())
    variables = merging.assemble(simulate_search_run(short, math.inf))
    samples_per_second = 0.0
    for durations in variables["duration"]:
        taken = durations[np.isfinite(durations)]
        samples_per_second += trial.mean_step_batch / taken[len(taken) // 3 :].mean()
    return 1 / float(samples_per_second)
