"""The pilot's runs, in which one rank takes the steps of all-reduce.

They depend on neither the sizes, the algorithms nor the conditions of the study.

They need no GPU for ``mlp``, ``softmax``, ``logistic`` and ``quadratic``, or with
``compute.parameters``. Other studies on GPUs launch one MPI rank per run. A command
inside an MPI job cannot do that, and uses the CPU of rank 0.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS, BASELINE
from dsgd_bench.config import networks, read_study, sweep
from dsgd_bench.config.cells import resolve
from dsgd_bench.config.cells.protocols import SHIPPED, SMALL_RATIO, Protocol, Search
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.rate_scaling import scale_optimizer
from dsgd_bench.config.sweep import Table
from dsgd_bench.problems.base import Problem, extras_of
from dsgd_bench.problems.datafiles.settings import is_regression
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.target_margins import average_margins
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    MeasureSpec,
    ShardsSpec,
    Study,
    Trial,
)
from dsgd_bench.study import durations, plan, search_runs, simulation
from dsgd_bench.study.pilot import rules
from dsgd_bench.study.pilot.rules import LossCurve
from dsgd_bench.study.stacked import runs as stacked_runs
from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.study.stacked.grid_search import GridResult
from dsgd_bench.study.stacked.problem import RunSettings
from dsgd_bench.trace import merging

SHORT_INTERVALS, FULL_INTERVALS = 3, 25
"""Intervals of the loss curve of a short run, and of a full one."""

NOMINAL_SECONDS = 0.001
"""Emulated time of a gradient, which has no effect on the losses."""

ROW_SECONDS = 0.004
"""The same for other algorithms, as in the shipped searches."""

CURVE_INTERVALS = 5
"""A loss curve with this many intervals costs about as much as a stacked run's."""

KEPT_KEYS = {
    "study": ("budget", "reference_ranks"),
    "compute": ("accumulation", "device", "precision"),
    "measure": ("target", "sample", "average_window"),
}
"""The keys outside [problem] and [optimizer] on which the pilot's choice depends."""

BATCHED_PROBLEMS = ("mlp", "diluted-digits", "softmax", "logistic")
"""Problems for which one large batch equals the mean of the workers' batches."""

MAX_TORCH_BATCH, MAX_TORCH_PARAMETERS = 128, 1_000_000
"""Sizes up to which a PyTorch model is assumed to have memory for the global batch."""


def list_references(study: Study) -> list[Trial]:
    """Return all-reduce on the reference size, for each problem and optimizer."""
    filled = resolve.close(study).tables
    tables = {name: filled[name] for name in ("problem", "optimizer")}
    for name, keys in KEPT_KEYS.items():
        tables[name] = [
            {key: table[key] for key in keys if key in table}
            for table in sweep.alternatives(filled.get(name, {}))
        ]
    head: Table = tables["study"][0]
    ranks = int(np.max(head["reference_ranks"]))
    tables["study"] = head | {"ranks": ranks, "reference_ranks": ranks}
    tables["algorithm"] = {"kind": BASELINE}
    trials = read_study(Study(study.name, study.path, (), tables=tables)).trials
    return sorted(trials, key=trial_id)


@dataclass(frozen=True)
class PilotRuns:
    """The runs for one of `list_references`.

    Attributes
    ----------
    reference : Trial
        All-reduce on the reference size.
    folder : Path
        Holds the trace of a run on MPI until it has been read.
    machine : Machine, optional
        Launches an MPI rank for each run. Without it, they are simulated on the CPU.
    protocol : Protocol
        The version whose searches give the momentum and the first guesses.
    """

    reference: Trial
    folder: Path
    machine: Machine | None = None
    protocol: Protocol = SHIPPED

    @property
    def problem(self) -> Problem:
        """The reference's problem."""
        return plan.build_problem(self.reference)

    @property
    def is_stacked(self) -> bool:
        """Whether further seeds are cheap."""
        is_batched = self.machine is None and _takes_global_batch(self.reference)
        return is_batched and stacked_runs.can_stack(self.reference, self.problem)

    @property
    def budget_epochs(self) -> float:
        """The reference's budget."""
        reference = self.reference
        steps = plan.estimate_cost(reference).max_steps or resolve.BUDGET_STEPS
        return steps * reference.ranks * reference.step_batch / self.problem.samples

    def list_seeds(self, stacked: int, unstacked: int) -> list[int]:
        """Return the first seeds of searches; their number depends on `is_stacked`."""
        count = stacked if self.is_stacked else unstacked
        return [search_runs.FIRST_SEARCH_SEED + index for index in range(count)]

    def with_target(self, loss: float | None) -> "PilotRuns":
        """Return the runs with a target loss, or without any target."""
        given = self.reference.measure
        measure = MeasureSpec(
            target_loss=loss, sample=given.sample, average_window=given.average_window
        )
        return replace(self, reference=structs.replace(self.reference, measure=measure))

    def train_baseline(
        self, batches: int, epochs: float, runs: Sequence[RunSettings], **options: Any
    ) -> list[Curve]:
        """Train with `batches` of a worker in each step; see `stacked.runs.train`."""
        trial = self._build_search_trial(1, batches, epochs)
        if self.machine is None:
            return stacked_runs.train(trial, runs, **options)
        return [self._launch(trial, run, self.machine) for run in runs]

    def build_row(self, row: Search, algorithm: AlgorithmSpec) -> Trial:
        """Return the simulated trial of a row, on links with its transfer ratio."""
        trial = self._build_search_trial(row.ranks, row.accumulation, row.budget)
        seconds = ROW_SECONDS * row.accumulation / trial.compute.accumulation
        network = networks.resolve_network("ethernet-10", row.ranks)
        transfer_seconds = (row.transfer_ratio or SMALL_RATIO) * ROW_SECONDS
        nbytes = round(transfer_seconds * network.inter_node.bandwidth / 8)
        return structs.replace(
            trial,
            algorithm=algorithm,
            compute=structs.replace(trial.compute, seconds=seconds),
            network=structs.replace(network, wire_bytes=nbytes),
        )

    def summarize(
        self,
        kind: str,
        ranks: int,
        accumulation: int,
        result: GridResult,
        budget: float,
    ) -> Search:
        """Return the row for the result of a search."""
        best, outcomes = result.best, result.outcomes
        epochs = [curve.epochs[-1] for outcome in outcomes for curve in outcome.curves]
        samples = sum(epochs) * self.problem.samples
        return Search(
            kind,
            ranks,
            accumulation,
            transfer_ratio=0.0,
            lr=best.lr,
            momentum=best.momentum,
            budget=budget,
            epochs=best.median,
            spread=best.spread,
            at_edge=result.at_edge,
            candidates=len(outcomes),
            diverged=sum(outcome.curves[0].has_diverged for outcome in outcomes),
            seeds=len(best.curves),
            runs=len(epochs),
            gradients=round(samples / self.reference.problem.batch),
            rule=ALGORITHMS[kind].rule,
        )

    def estimate_stacks(
        self, trial: Trial | None, simulations: int, runs: int
    ) -> float | None:
        """Return the CPU time of some runs of a trial, by default of the reference."""
        trial = trial or self._build_trial(1.0, 1)
        measure = structs.replace(trial.measure, snapshots=CURVE_INTERVALS)
        trial = structs.replace(trial, measure=measure)
        seconds = durations.estimate_trial(trial, is_search=True)
        if seconds is None or runs == simulations:
            return seconds and simulations * seconds
        steps = trial.ranks * (plan.estimate_cost(trial).max_steps or 0)
        further = steps * self.problem.dimension * stacked_runs.SECONDS_PER_PARAMETER
        further += CURVE_INTERVALS * durations.estimate_evaluation(trial)
        return simulations * seconds + (runs - simulations) * further

    def train(
        self, lr: float, length: float, seed_index: int, *, is_alone: bool = False
    ) -> LossCurve:
        """Train for a multiple of the budget; see `rules.Train`."""
        trial = self._build_trial(lr, length, is_alone=is_alone)
        if seed_index != rules.DEFAULT_SEED:
            seed = search_runs.FIRST_SEARCH_SEED + seed_index
            trial = structs.replace(trial, seed=seed)
        if self.machine is None:
            shards = simulation.simulate_curve(trial)
            return _read_curve(trial, merging.assemble(shards))
        with search_runs.launch(trial, self.machine, self.folder) as trace:
            return _read_curve(trial, trace)

    def compute_guess_loss(self) -> float:
        """Return the loss of predicting a data file's label without any input."""
        problem = plan.build_problem(self.reference)
        preprocessing = extras_of(problem).preprocessing
        if is_regression(preprocessing):
            is_standardized = preprocessing["target_scale"] != 1
            return 1.0 if is_standardized else math.inf
        if not preprocessing or problem.labels is None:
            return math.inf
        _, counts = np.unique(problem.labels, return_counts=True)
        shares = counts / counts.sum()
        return float(-shares @ np.log(shares))

    def estimate_seconds(self) -> float | None:
        """Return the duration of a typical pilot; None if it cannot be timed here."""
        short = durations.estimate_trial(self._build_trial(1.0, rules.SHORT_FRACTION))
        full = durations.estimate_trial(self._build_trial(1.0, 1))
        if short is None or full is None:
            return None
        return rules.EXPECTED_SHORT_RUNS * short + rules.EXPECTED_FULL_RUNS * full

    def _build_trial(
        self, lr: float, length: float, *, is_alone: bool = False
    ) -> Trial:
        reference = self.reference
        workers = 1 if is_alone else reference.ranks
        given = structs.replace(reference.optimizer, lr=lr)
        optimizer = scale_optimizer(
            structs.replace(reference, optimizer=given), reference.ranks
        )
        steps = plan.estimate_cost(reference).max_steps or resolve.BUDGET_STEPS
        intervals = SHORT_INTERVALS if is_alone or length < 1 else FULL_INTERVALS
        batches = workers * reference.compute.accumulation
        return structs.replace(
            self._resize(1, batches, workers),
            optimizer=optimizer,
            budget=BudgetSpec(steps=math.ceil(steps * length)),
            measure=structs.replace(reference.measure, snapshots=intervals),
        )

    def _build_search_trial(self, ranks: int, batches: int, epochs: float) -> Trial:
        reference = self.reference
        is_sgd = reference.optimizer.kind == "sgd"
        optimizer = structs.replace(
            reference.optimizer, nesterov=is_sgd, reference_batch=0
        )
        most_samples = self.problem.samples // ranks
        if reference.problem.kind == "torch":
            most_samples = min(most_samples, MAX_TORCH_BATCH)
        fits = batches * reference.problem.batch <= most_samples
        trial = self._resize(ranks, batches, batches if fits else 1)
        return structs.replace(
            trial, optimizer=optimizer, budget=BudgetSpec(epochs=epochs)
        )

    def _launch(self, trial: Trial, run: RunSettings, machine: Machine) -> Curve:
        trial = structs.replace(
            trial,
            seed=run.seed,
            optimizer=structs.replace(
                trial.optimizer, lr=run.lr, momentum=run.momentum
            ),
            measure=structs.replace(trial.measure, snapshots=FULL_INTERVALS),
        )
        with search_runs.launch(trial, machine, self.folder) as trace:
            epochs = trace["copy_steps"][0] * trial.step_batch / self.problem.samples
            losses, margins = (
                trace["loss_of_mean"],
                average_margins(trial.measure, trace),
            )
            curve = Curve(error=float(trace["loss_error"][-1]))
        for point in zip(epochs, losses, margins, strict=True):
            curve.add(*map(float, point))
        return curve

    def _resize(self, ranks: int, batches: int, merged: int) -> Trial:
        """Return a trial with `batches` per rank, of which a pass may take `merged`."""
        reference = self.reference
        if not _takes_global_batch(reference):
            merged = 1
        batch = reference.problem.batch * merged
        trial = structs.replace(
            reference,
            ranks=ranks,
            problem=structs.replace(
                reference.problem, shards=ShardsSpec(), batch=batch
            ),
            compute=structs.replace(reference.compute, accumulation=batches // merged),
        )
        if self.machine is not None:
            return trial
        compute = search_runs.move_to_cpu(trial).compute
        compute = structs.replace(compute, mode="emulated", seconds=NOMINAL_SECONDS)
        network = networks.network_for(trial, None, 1)
        return structs.replace(trial, compute=compute, network=network)


def _takes_global_batch(trial: Trial) -> bool:
    """Return whether one pass can replace the workers' passes, which saves time."""
    spec = trial.problem
    if spec.kind != "torch":
        return spec.kind in BATCHED_PROBLEMS and not spec.settings.get("batch_norm")
    if trial.compute.device != "cpu" or spec.batch * trial.ranks > MAX_TORCH_BATCH:
        return False
    problem: Any = plan.build_problem(trial)
    return problem.dimension <= MAX_TORCH_PARAMETERS and not problem.updates_buffers


@np.errstate(all="ignore")  # divergence is a valid result
def _read_curve(trial: Trial, variables: Any) -> LossCurve:
    losses = np.asarray(variables["loss_of_mean"], float)
    progress = variables["copy_steps"][0] / trial.budget.steps
    is_met = average_margins(trial.measure, variables) <= 0
    reached_at = float(progress[is_met].min()) if is_met[-1] else math.inf
    losses = np.where(np.isfinite(losses), losses, math.inf)
    return LossCurve(progress, losses, reached_at)
