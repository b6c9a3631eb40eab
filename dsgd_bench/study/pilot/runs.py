"""The pilot's runs: one rank that takes the steps of all-reduce on the reference size.

They depend on neither the sizes, the algorithms nor the conditions of the study.
"""

import math
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from msgspec import structs

from dsgd_bench.config import networks, read_study, sweep
from dsgd_bench.config.cells import resolve
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.rate_scaling import scale_optimizer
from dsgd_bench.config.standard.benchmark_forms import BASELINE
from dsgd_bench.config.sweep import Table
from dsgd_bench.problems.base import extras_of
from dsgd_bench.problems.datafiles.settings import is_regression
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.target_margins import average_margins
from dsgd_bench.spec.trial import BudgetSpec, ShardsSpec, Study, Trial
from dsgd_bench.study import durations, plan, search_runs, simulation
from dsgd_bench.study.pilot import rules
from dsgd_bench.study.pilot.rules import LossCurve
from dsgd_bench.trace import merging

SHORT_INTERVALS, FULL_INTERVALS = 3, 25
"""Intervals of the loss curve of a short run, and of a full one."""

NOMINAL_SECONDS = 0.001
"""Emulated time of a gradient, which has no effect on the losses."""

KEPT_KEYS = {
    "study": ("budget", "reference_ranks"),
    "compute": ("accumulation", "device", "precision"),
    "measure": ("target", "sample", "average_window"),
}
"""The keys outside [problem] and [optimizer] on which the pilot's choice depends."""

BATCHED_PROBLEMS = ("mlp", "softmax", "logistic")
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
    """

    reference: Trial
    folder: Path
    machine: Machine | None = None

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
        problem = structs.replace(reference.problem, shards=ShardsSpec())
        compute = reference.compute
        if _takes_global_batch(reference):
            problem = structs.replace(problem, batch=problem.batch * workers)
        else:
            micro_batches = compute.accumulation * workers
            compute = structs.replace(compute, accumulation=micro_batches)
        steps = plan.estimate_cost(reference).max_steps or resolve.BUDGET_STEPS
        intervals = SHORT_INTERVALS if is_alone or length < 1 else FULL_INTERVALS
        trial = structs.replace(
            reference,
            ranks=1,
            problem=problem,
            compute=compute,
            optimizer=optimizer,
            budget=BudgetSpec(steps=math.ceil(steps * length)),
            measure=structs.replace(reference.measure, snapshots=intervals),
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
    return problem.dimension <= MAX_TORCH_PARAMETERS and not problem.has_buffers


@np.errstate(all="ignore")  # divergence is a valid result
def _read_curve(trial: Trial, variables: Any) -> LossCurve:
    losses = np.asarray(variables["loss_of_mean"], float)
    progress = variables["copy_steps"][0] / trial.budget.steps
    is_met = average_margins(trial.measure, variables) <= 0
    reached_at = float(progress[is_met].min()) if is_met[-1] else math.inf
    losses = np.where(np.isfinite(losses), losses, math.inf)
    return LossCurve(progress, losses, reached_at)
