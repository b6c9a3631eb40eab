"""Universal contracts, which apply to every algorithm regardless of its traits.

Each contract is a function that takes a `Case` and raises `ContractError` on a
violation. ``check`` prints the first line of its docstring. The tolerances allow for
double-precision rounding over the steps taken, for model elements of order one.
"""

import tracemalloc
from contextlib import suppress
from typing import Any, cast

import numpy as np
from msgspec import structs

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.arrays import Array
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import TIME_CATEGORIES
from dsgd_bench.problems import Problem
from dsgd_bench.problems.base import ReadyCallback
from dsgd_bench.spec.schema import REQUIRED
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, ScheduleSpec
from dsgd_bench.testing.case import Case
from dsgd_bench.testing.harness import (
    SAMPLES,
    RankRecord,
    final_global_model,
    global_model_after,
    initial_model,
    make_trial,
    mean,
    quadratic_gradient,
    worker_records,
)
from dsgd_bench.testing.violations import (
    ContractError,
    assert_close,
    assert_steps_close,
)
from dsgd_bench.trial import resume_probe
from dsgd_bench.trial.schedule import lr_multiplier
from dsgd_bench.trial.worker import TrialWorker

OPTIMIZERS = {
    "plain SGD": OptimizerSpec(lr=0.3),
    "momentum": OptimizerSpec(lr=0.2, momentum=0.9),
    "Nesterov momentum": OptimizerSpec(lr=0.2, momentum=0.9, nesterov=True),
    "weight decay": OptimizerSpec(lr=0.3, weight_decay=0.05),
    "Adam": OptimizerSpec("adam", lr=0.05, weight_decay=0.05),
    "AdamW": OptimizerSpec("adamw", lr=0.05, weight_decay=0.05),
    "clipping": OptimizerSpec(lr=0.3, clip=0.5),
    "momentum, weight decay, clipping and a schedule": OptimizerSpec(
        lr=0.2,
        momentum=0.8,
        nesterov=True,
        weight_decay=0.05,
        clip=0.5,
        schedule=ScheduleSpec("warmup-step", at=(6 / SAMPLES,), warmup=3 / SAMPLES),
    ),
}

FULL_SGD = OptimizerSpec(
    lr=0.1,
    momentum=0.9,
    weight_decay=0.05,
    schedule=ScheduleSpec("step", at=(6 / SAMPLES,)),
)
"""SGD with every term that a step loses if it is applied twice or late as -lr g."""


def runs(case: Case) -> None:
    """Run on any schedule without errors, deadlocks or non-finite models."""
    steps = case.steps(12)
    for rank, record in enumerate(case.walk(apart=True, steps=steps)):
        for step, model in enumerate([*record.models, record.final]):
            if not np.isfinite(model).all():
                worst = int(np.argmin(np.isfinite(model)))
                quantity, actual = f"the model in element {worst}", str(model[worst])
                where = {"rank": rank, "step": min(step, len(record.models) - 1)}
                raise ContractError(quantity, "a finite number", actual, **where)


def first_model(case: Case) -> None:
    """Yield the initial model before the first step."""
    records = case.walk(apart=True, steps=1)
    for rank, record in enumerate(worker_records(records)):
        assert_close(
            "the initial model", record.models[0], case.start(rank), rank=rank, step=0
        )
    start = mean([case.start(rank) for rank in range(case.size)])
    assert_close(
        "the mean initial model", global_model_after(records, 0), start, 1e-14, step=0
    )


def final_model(case: Case) -> None:
    """Leave the final model in the input array when closed."""
    steps = case.steps(5)
    records = case.walk(slope=lambda *_: 1.0, steps=steps)
    mean_final = mean([record.final for record in worker_records(records)])
    moved = initial_model(0) - (
        mean_final if case.algorithm.elastic else final_global_model(records)
    )
    quantity = "the descent of the final model along a constant gradient"
    exact_traits = {"mean-preserving", "center", "eventually-identical"}
    if case.algorithm.traits & exact_traits and "drops" not in case.algorithm.traits:
        assert_close(quantity, moved, 0.1 * steps + 0 * moved, 1e-12, step=steps)
        return
    if "lossy" in case.algorithm.traits or not case.algorithm.traits:
        _check_lossy_final_model(case, records, moved)
        return
    # Messages may be in flight, and a late worker may complete only the first round. So
    # accept any distance between one update and three times the expected distance.
    updates_per_step = case.size if "per-gradient-lr" in case.algorithm.traits else 1
    out_of_range = (moved < 0.09 / updates_per_step) | (moved > 0.3 * steps)
    if out_of_range.any():
        actual = f"{moved[out_of_range][0]:.6g}"
        raise ContractError(quantity, f"about {0.1 * steps:g}", actual, step=steps)


def _check_lossy_final_model(
    case: Case, records: list[RankRecord], moved: Array
) -> None:
    """Require only descent, because a lossy method may skip elements or scale steps."""
    steps = case.steps(5)
    if not moved.sum() > 0:
        quantity = "the total descent of the final model along a constant gradient"
        raise ContractError(quantity, "above 0", f"{moved.sum():.6g}", step=steps)
    if case.size == 1 and not case.algorithm.free_running:  # nothing is in flight
        assert_close(
            "the final model",
            records[0].final,
            records[0].models[-1],
            1e-12,
            step=steps,
        )


def one_worker(case: Case) -> None:
    """Match sequential SGD on one worker, with every supported optimizer."""
    steps = case.steps(12)
    options: dict[str, Any] = {
        "budget": BudgetSpec(steps=steps)
    }  # schedules need epochs
    if case.algorithm.free_running and case.virtual:  # its helper thread must keep up
        options["compute"] = 0.01
    for name, spec in OPTIMIZERS.items():
        if supports_optimizer(case.algorithm, spec):
            [record] = case.walk(optimizer=spec, **options)
            expected = sequential_sgd(initial_model(0), spec, steps)
            assert_steps_close(
                f"the model with {name}", record.models, expected, 1e-12, rank=0
            )
            assert_close(
                "the final model", record.final, expected[-1], 1e-12, rank=0, step=steps
            )


def sequential_sgd(x: Array, spec: OptimizerSpec, steps: int) -> list[Array]:
    """Return the iterates of a reference SGD on `quadratic_gradient`."""
    if spec.kind != "sgd":
        return sequential_adam(x, spec, steps)
    models, velocity = [x], np.zeros_like(x)
    for step in range(steps):
        lr = spec.lr * lr_multiplier(spec.schedule, step / SAMPLES)
        g = quadratic_gradient(0, step, x)
        if spec.clip:
            g = g * min(1.0, spec.clip / float(np.linalg.norm(g)))
        g = g + spec.weight_decay * x
        velocity = spec.momentum * velocity + g
        x = x - lr * (g + spec.momentum * velocity if spec.nesterov else velocity)
        models.append(x)
    return models


def sequential_adam(x: Array, spec: OptimizerSpec, steps: int) -> list[Array]:
    """Return the iterates of a reference Adam or AdamW on `quadratic_gradient`."""
    models, m, v = [x], np.zeros_like(x), np.zeros_like(x)
    for step in range(steps):
        decay = spec.weight_decay * x
        d = quadratic_gradient(0, step, x) + (decay if spec.kind == "adam" else 0)
        m = spec.beta1 * m + (1 - spec.beta1) * d
        v = spec.beta2 * v + (1 - spec.beta2) * d**2
        mean = m / (1 - spec.beta1 ** (step + 1))
        square = v / (1 - spec.beta2 ** (step + 1))
        moved = mean / (np.sqrt(square) + spec.epsilon)
        x = x - spec.lr * (moved + (decay if spec.kind == "adamw" else 0))
        models.append(x)
    return models


def supports_optimizer(algorithm: Algorithm, spec: OptimizerSpec) -> bool:
    """Return whether one worker of an algorithm should match the optimizer `spec`.

    The exceptions are:

    - Adam and clipping, if the algorithm applies raw gradients or its own momentum, or
      computes its gradients at an extrapolated model.
    - Anything but plain SGD, if the algorithm has the trait ``plain``.
    - Unclipped SGD with momentum, if the algorithm has its own, or computes a gradient
      while the server's reply is pending, at a model that lacks the momentum term.
    """
    matches_only_sgd = algorithm.traits & {"own-momentum", "sgd", "extrapolates"}
    if matches_only_sgd and (spec.kind != "sgd" or spec.clip):
        return False
    if not (spec.momentum or spec.weight_decay or spec.clip):
        return True
    has_global_model = "center" in algorithm.traits or algorithm.staleness == "versions"
    overlaps_reply = has_global_model and bool(algorithm.overlapped_form_of)
    has_own_momentum = overlaps_reply or "own-momentum" in algorithm.traits
    if "plain" in algorithm.traits:
        return False
    if spec.kind != "sgd" or spec.clip:
        return True
    return not (spec.momentum and has_own_momentum)


def inactive_clipping(case: Case) -> None:
    """Give the same models with a clipping threshold that is never reached."""
    algorithm, steps = case.algorithm, case.steps(8)
    if algorithm.traits & {"own-momentum", "sgd", "plain"}:  # they reject clipping
        return
    if "extrapolates" in algorithm.traits:  # clipping selects another local update
        return
    specs = {"weight decay and a schedule": structs.replace(FULL_SGD, momentum=0.0)}
    if "clipping-adds-momentum" not in algorithm.traits:
        specs["momentum, weight decay and a schedule"] = FULL_SGD
    for name, spec in specs.items():
        unclipped, clipped = (
            case.walk(
                optimizer=structs.replace(spec, clip=clip),
                budget=BudgetSpec(steps=steps),
            )
            for clip in (0.0, 1e9)
        )
        for rank, (expected, actual) in enumerate(zip(unclipped, clipped, strict=True)):
            assert_steps_close(
                f"the model with {name}, and optimizer.clip = 1e9,",
                [*actual.models, actual.final],
                [*expected.models, expected.final],
                1e-12,
                rank=rank,
            )


def reproducible(case: Case) -> None:
    """Give bit-identical results for the same seed."""
    first, second = (case.walk(apart=True, steps=case.steps(6)) for _ in range(2))
    for rank, (original, repeated) in enumerate(zip(first, second, strict=True)):
        assert_steps_close(
            "the model of a second run", repeated.models, original.models, rank=rank
        )
        rows, repeated_rows = (
            list(np.nan_to_num(np.array(record.rows)))
            for record in (original, repeated)
        )
        assert_steps_close(
            "the step record of a second run", repeated_rows, rows, rank=rank
        )


def resumes(case: Case) -> None:
    """Reach the same model with and without a stop and resume."""
    checked = case.algorithm.checked_with
    variants = [checked]
    # `checked_with` often turns off the feature that has state, such as a momentum
    defaults = {name: default for name, (_, default) in case.algorithm.settings.items()}
    if checked and REQUIRED not in defaults.values():
        with suppress(ConfigError):
            case.algorithm.setup({}, case.size)
            variants.append({})
    for settings in variants:
        error = resume_probe.resume_error(case.kind, settings, case.size, case.together)
        if error:
            quantity = "the change in the final model caused by stopping and resuming"
            raise ContractError(quantity, "0", f"{error:.3g}")


def traffic(case: Case) -> None:
    """Send the declared number of models per gradient."""
    steps = case.steps(6)
    records = case.walk(steps=steps)
    declared = case.algorithm.sent(case.algorithm.checked_with, case.size)
    workers_per_server = len(worker_records(records)) / max(
        1, case.size - len(worker_records(records))
    )
    restarts = "restarts" in case.algorithm.traits
    for rank, record in enumerate(records):
        if declared is None and not record.exchanges:
            continue  # no declared or counted number to compare the bytes with
        if restarts and record.serves:  # it sends a model per fetch, not per gradient
            continue
        sent = float(sum(record.exchanges.values()))
        if declared is not None:
            sent = declared * steps * (workers_per_server if record.serves else 1)
        nbytes = record.final.nbytes
        if "push-sum" in case.algorithm.traits:
            nbytes += record.final.itemsize  # the push-sum weight is sent too
        # with asynchronous sends, a rank may receive more than it sends
        received = sum(other.exchanges.get(rank, 0) for other in records)
        received += record.counts.get("abandoned", 0)
        for direction, limit in (("out", sent), ("in", max(sent, received))):
            # only an upper bound: bytes sent after the last step belong to no step
            recorded = record.column(f"bytes_{direction}").sum() / nbytes
            if recorded > limit + 1e-9:
                quantity = (
                    f"the traffic (bytes_{direction}) of {steps} steps, in models,"
                )
                raise ContractError(quantity, f"{limit:g}", f"{recorded:g}", rank=rank)
        quantity = f"the number of models sent in {steps} steps"
        assert_close(quantity, record.bytes_submitted / nbytes, sent, 1e-9, rank=rank)


def accounts(case: Case) -> None:
    """Attribute the time of every step exactly once."""
    for rank, record in enumerate(case.walk(steps=case.steps(6))):
        attributed = sum(record.column(name) for name in TIME_CATEGORIES)
        duration = record.column("duration")
        assert_close(
            "the time attributed twice",
            np.maximum(attributed - duration, 0),
            0 * attributed,
            1e-9,
        )
        if case.virtual and not case.seed:  # otherwise polling control words takes time
            exchanged = record.column("transfer") + record.column("waiting") > 0
            missing = np.where(exchanged, 0.0, 0.9 * duration - attributed)
            assert_close(
                "the unattributed time",
                np.maximum(missing, 0),
                0 * attributed,
                rank=rank,
            )
        starts = record.column("start")
        ends = starts[:-1] + duration[:-1]
        assert_close("the start time of a step", starts[1:], ends, 1e-9, rank=rank)


def memory(case: Case) -> None:
    """Allocate no model-sized buffers during a step."""
    dimension, algorithm = 2**18, case.algorithm

    def work(fabric: Fabric) -> float:
        problem = cast(Problem, _ConstantGradientProblem(dimension))
        trial = make_trial(
            fabric,
            case.kind,
            settings=algorithm.checked_with,
            compute=0.0,
            optimizer=case.optimizer,
        )
        worker, x = TrialWorker(trial, problem, fabric), problem.initial()
        generator = algorithm.steps(x, worker, **algorithm.checked_with)
        # A server's steps are messages.
        steps_per_round = worker.workers if worker.serves else 1
        for _ in range(1 + 4 * steps_per_round):
            next(generator)
        tracemalloc.start()
        for _ in range(6 * steps_per_round):
            next(generator)
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        for _ in generator if worker.serves else ():
            pass  # serve until the workers have finished
        generator.close()
        return peak / x.nbytes

    for rank, models in enumerate(case.together(work)):
        if models > 0.25:
            quantity = "the memory allocated during a step, in models,"
            raise ContractError(quantity, "0", f"{models:.3g}", rank=rank)


class _ConstantGradientProblem:
    """`Problem` with a large model and a constant gradient that allocates nothing."""

    labels = optimum = held = None
    samples, dtype = SAMPLES, np.dtype(np.float64)

    def __init__(self, dimension: int) -> None:
        self.dimension, self.shapes = dimension, ((dimension,),)

    def initial(self) -> Array:
        return np.zeros(self.dimension)

    def gradient(
        self, x: Array, indices: Any, out: Array, ready: ReadyCallback | None = None
    ) -> float:
        del x, indices
        out.fill(0.01)
        if ready is not None:
            ready(slice(0, out.size))
        return 0.0
