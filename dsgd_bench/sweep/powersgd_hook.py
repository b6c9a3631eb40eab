"""The trials that stand for DDP with PyTorch's PowerSGD hook in a workload's race."""

from collections.abc import Callable, Sequence
from typing import Any

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS, BASELINE, OVERLAPPED_BASELINE, POWERSGD
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.validation.checks import check_trial
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.collective.low_rank_allreduce import sent_fraction
from dsgd_bench.problems.base import Problem, extras_of
from dsgd_bench.spec import communication, own_batch
from dsgd_bench.spec.trial import AlgorithmSpec, Trial
from dsgd_bench.sweep.experiment import Experiment
from dsgd_bench.sweep.forms import Form
from dsgd_bench.sweep.pilot import Calibration
from dsgd_bench.sweep.probes import Probed, predict_forms
from dsgd_bench.sweep.stages import Stage

ProblemReader = Callable[[Trial], Problem]
"""A function that returns a trial's problem, of which only attributes are read."""

MIN_HOOK_RATIO = 4
"""PowerSGD can win once a transfer in 16 bits takes more than so many gradients."""

EARLIEST_START = 2
"""The hook compresses only after DDP has formed its buckets, in two plain steps."""


def list_hooks(condition: Sequence[Trial], read_problem: ProblemReader) -> list[Trial]:
    """Return the hook at each batch of all-reduce; none where it cannot compress.

    A study that names PowerSGD itself compares it with all-reduce, as a rival.
    """
    if any(trial.algorithm.kind == POWERSGD for trial in condition):
        return []
    hooks = {}
    for trial in condition:
        is_ddp = trial.algorithm.kind in (BASELINE, OVERLAPPED_BASELINE)
        if is_ddp and _can_compress(hook := _with_hook(trial), read_problem):
            hooks[trial_id(hook)] = hook
    return list(hooks.values())


def predict_hooks(
    forms: Sequence[Form], experiment: Experiment, calibrations: Sequence[Calibration]
) -> Stage[Probed]:
    """Probe the PowerSGD hook in the condition of some forms, if its links are slow."""
    flat = [form for form in forms if not form.trial.cell.is_per_node]
    # A rival's communication can slow its gradients, which lowers its ratio. Neither
    # all-reduce nor a parameter server times an all-reduce on its own.
    ratios = [form.transfer_ratio for form in flat if form.transfer_ratio]
    ratio = max(ratios or [form.exposed_ratio for form in flat])
    dtype, condition = flat[0].trial.problem.dtype, flat[0].condition
    ratio *= communication.sent_fraction({communication.KEY: "bfloat16"}, dtype)
    if ratio <= MIN_HOOK_RATIO:
        return Probed([], [])
    hooks = [
        x for x in experiment.hooks if experiment.identify_condition(x) == condition
    ]
    return (yield from predict_forms(hooks, experiment, calibrations))


def _with_hook(trial: Trial) -> Trial:
    algorithm = ALGORITHMS[POWERSGD]
    settings: dict[str, Any] = {key: x for key, (_, x) in algorithm.settings.items()}
    settings["start"] = EARLIEST_START
    for key, value in trial.algorithm.settings.items():
        if key in own_batch.REPLACED_KEYS:
            settings[key] = value
    cell = structs.replace(
        trial.cell,
        row=POWERSGD,
        addition=trial.cell.addition or "form",
        is_wide=False,
        is_plain_ddp=False,
        is_ddp_hook=True,
    )
    spec = AlgorithmSpec(POWERSGD, settings, algorithm.rule)
    return structs.replace(trial, algorithm=spec, cell=cell)


def _can_compress(hook: Trial, read_problem: ProblemReader) -> bool:
    is_padded = hook.compute.parameters or (hook.network and hook.network.wire_bytes)
    if is_padded or hook.ranks == 1:
        return False
    try:
        check_trial(hook)
    except ConfigError:
        return False
    problem = read_problem(hook)
    if extras_of(problem).has_sparse_gradients:  # DDP sends only their nonzero rows
        return False
    shapes = problem.shapes
    if () in shapes:  # PyTorch's hook fails on a scalar parameter
        return False
    return sent_fraction(shapes, hook.algorithm.settings["r"], by_layer=True) < 1
