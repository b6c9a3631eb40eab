"""The omission of the forms that probes predict to lose.

With ``forms.probe``, a row's form with a worker per rank competes with its form with
one worker per node. One is omitted only for a clear loss, because the predicted samples
are rough. Both train if the ranks' speeds vary, or if the study writes the learning
rate, because the probes and the searches then predict nothing.

With ``forms.contenders``, all forms of a *side* compete: the forms of all-reduce in one
condition, or all its rivals there. Those within `CLOSE_FACTOR` of the side's best
train, and so does every row without a prediction.

Where only probes can tell whether the model loads the links, the further forms for
large messages train only if it does.
"""

import math
from collections import defaultdict
from collections.abc import Mapping
from statistics import median

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS, BASELINE
from dsgd_bench.config.cells import form_choice, forms, node_forms
from dsgd_bench.config.cells.form_choice import CLOSE_FACTOR
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.omission_reason import IDLE_LINKS, OmissionReason
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.benchmark import PILOT_CAUSE
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, OptimizerSpec, Trial
from dsgd_bench.study import lock
from dsgd_bench.trace import trials

CLEAR_FACTOR = 1.3
"""Ratio of the predicted times from which only the faster form of a row trains."""

Costs = Mapping[int, tuple[Trial, float]]
"""Trials in their chosen forms, each with a multiple of its predicted time to target.
It is infinite for a miss, and if no search is near."""


def find_losers(costs: Costs) -> dict[int, OmissionReason]:
    """Return the reason for each key whose open trial need not train."""
    others = {key: pair for key, pair in costs.items() if not pair[0].contends}
    losers = _compare_group_sizes(others)
    for keys in list_sides(costs):
        losers |= _compare_side({key: costs[key] for key in keys})
    return losers


def find_idle(
    ratios: Mapping[int, tuple[Trial, float | None]],
) -> dict[int, OmissionReason]:
    """Return the reason for each form whose measured transfer ratio is negligible.

    All rows of a condition share one ratio, so that none gets a form that others lack.
    """
    conditions = defaultdict(list)
    for key, (trial, _) in ratios.items():
        conditions[_identify_condition(trial)].append(key)
    idle: dict[int, OmissionReason] = {}
    for keys in conditions.values():
        measured = [ratio for key in keys if (ratio := ratios[key][1]) is not None]
        if measured and median(measured) < forms.MIN_LOADED_RATIO:
            idle |= dict.fromkeys(keys, IDLE_LINKS)
    return idle


def list_sides(costs: Costs) -> list[list[int]]:
    """Return the keys of the contending trials of each condition and side."""
    sides = defaultdict(list)
    for key, (trial, _) in costs.items():
        if trial.contends:
            sides[_identify_condition(trial), _is_all_reduce(trial)].append(key)
    return list(sides.values())


def store(job: Job, folder: TrialFolder, reason: OmissionReason | None) -> None:
    """Store a trial's form, and its omission if there is a `reason`.

    Nothing is stored if another job has finished or locked the trial.
    """
    if reason and folder.omission == reason:
        return
    with lock.lock_folder(folder.path) as is_locked:
        if is_locked and not folder.ready.exists():
            trials.clear(folder, checkpoints=True)
            job.write(folder.job)
            if reason:
                folder.omit(reason)


def _compare_side(costs: Costs) -> dict[int, OmissionReason]:
    """Return the candidates that are not within `CLOSE_FACTOR` of the side's best."""
    candidates = {
        key: (trial, cost)
        for key, (trial, cost) in costs.items()
        if trial.choice and trial.choice.role == "candidate"
    }
    least = min((cost for _, cost in candidates.values()), default=math.inf)
    unpredicted = _list_unpredicted(candidates, has_best=least < math.inf)
    losers = {}
    for key, (trial, cost) in candidates.items():
        if key in unpredicted or cost <= CLOSE_FACTOR * least < math.inf:
            continue
        if cost == math.inf:
            detail = "the searches do not predict that this form reaches the target"
        else:
            best = "all-reduce" if _is_all_reduce(trial) else "rival"
            ratio = cost / least
            detail = f"probes predict {ratio:.2f} times the time of the best {best}"
        losers[key] = OmissionReason.create(PILOT_CAUSE, detail)
    return losers


def _list_unpredicted(costs: Costs, *, has_best: bool) -> set[int]:
    """Return the least stale form of each row in which no form has a prediction.

    A row whose miss is predicted trains only for lack of others.
    """
    rows = defaultdict(list)
    for key, (trial, _) in costs.items():
        rows[trial.cell.row, trial.cell.is_per_node].append(key)
    kept: set[int] = set()
    for keys in rows.values():
        first, _ = costs[keys[0]]
        is_known = has_best and _is_miss_predicted(first)
        if is_known or any(costs[key][1] < math.inf for key in keys):
            continue
        most = max(costs[key][0].compute.accumulation for key in keys)
        kept.update(key for key in keys if costs[key][0].compute.accumulation == most)
    return kept


def _is_miss_predicted(trial: Trial) -> bool:
    """Return whether the formula applies, or a workload's form needs faster links."""
    if trial.origins.get("rate") == "formula":
        return True
    options = trial.choice.options if trial.choice else ()
    return trial.problem.kind == "torch" and any(x.samples for x in options)


def _compare_group_sizes(costs: Costs) -> dict[int, OmissionReason]:
    """Return the flat or grouped forms whose counterpart is clearly faster."""
    rows: dict[str, list[int]] = defaultdict(list)
    if any(trial.cell.is_per_node for trial, _ in costs.values()):
        for key, (trial, cost) in costs.items():
            if _is_predictable(trial, cost):
                rows[_identify_flat_row(trial)].append(key)
    losers = {}
    for keys in rows.values():
        winner, least = min((costs[key] for key in keys), key=lambda pair: pair[1])
        for key in keys:
            trial, cost = costs[key]
            is_rival = trial.cell.is_per_node != winner.cell.is_per_node
            if is_rival and cost > CLEAR_FACTOR * least:
                name = (
                    node_forms.NAME if winner.cell.is_per_node else "a worker per rank"
                )
                detail = f"probes predict that {name} is clearly faster"
                losers[key] = OmissionReason.create(PILOT_CAUSE, detail)
    return losers


def _is_predictable(trial: Trial, cost: float) -> bool:
    """Return whether an undisturbed probe and the searches give a trial's time.

    Outside the formula, an infinite cost may only mean that no search is near.
    """
    source = trial.origins.get("rate")
    has_samples = source in ("searched", "pilot") and cost < math.inf
    is_steady = trial.slowdown.kind in ("none", "constant")
    return bool(trial.protocol) and is_steady and (has_samples or source == "formula")


def _is_all_reduce(trial: Trial) -> bool:
    return ALGORITHMS[trial.algorithm.kind].is_all_reduce


def _flatten(trial: Trial) -> Trial:
    """Return a trial's planned form as it would be with a worker per rank."""
    return structs.replace(
        trial.with_open_form(),
        ranks=trial.mpi_ranks,
        ranks_per_worker=1,
        problem=structs.replace(trial.problem, batch=trial.rank_batch),
        problem_rule=1,
        choice=None,
    )


def _identify_flat_row(trial: Trial) -> str:
    """Return a key that all forms of a row share, whatever their groups."""
    return form_choice.identify_row(_flatten(trial))


def _identify_condition(trial: Trial) -> str:
    """Return a key that all rows, forms and repeats of a condition share."""
    neutral = structs.replace(
        _flatten(trial),
        seed=0,
        repeat=0,
        algorithm=AlgorithmSpec(BASELINE),
        optimizer=OptimizerSpec(),
        compute=structs.replace(trial.compute, accumulation=1),
        budget=BudgetSpec(),
        inputs=(),
    )
    return trial_id(neutral)
