"""The runs of the sweep with the settings under which earlier releases named them.

FOM names and CSV columns hold the settings that vary in a study. Further forms and
other searches would thus rename the released cells, and move their columns.
"""

import math
import re
from collections.abc import Sequence
from dataclasses import replace

from msgspec import structs

from dsgd_bench.analysis.labels import PARAMETERS_KEY, REFERENCE_BATCH_KEY
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo
from dsgd_bench.config.cells import forms, resolve
from dsgd_bench.config.cells.protocols import FORMER, SHIPPED
from dsgd_bench.config.cells.searches import EPOCHS, LR, MOMENTUM
from dsgd_bench.spec import communication
from dsgd_bench.spec.cell import CellSpec
from dsgd_bench.spec.forms import DROP_STRAGGLERS
from dsgd_bench.spec.own_batch import ACCUMULATION

REFERENCE_RANKS, MAX_ACCUMULATION = 8, 4


def list_released_subsets(runs: Sequence[RunMetrics]) -> list[Sequence[RunMetrics]]:
    """Return the runs of each smaller study whose FOM names these runs must keep."""
    runs = [run for run in runs if not run.trial.cell.is_per_node]
    subsets = _list_smaller_studies(runs)
    if any(map(is_written_group, runs)):
        unsearched = list_unsearched_runs(runs)
        subsets += [unsearched, *_list_smaller_studies(unsearched)]
    return subsets


def _list_smaller_studies(runs: Sequence[RunMetrics]) -> list[Sequence[RunMetrics]]:
    studies: list[Sequence[RunMetrics]] = [runs]
    if any(run.trial.cell.addition == "plain" for run in runs):
        studies.append(_list_named_runs(runs))
    if any(run.trial.cell.problem for run in runs):
        studies.append([run for run in runs if not run.trial.cell.problem])
    subsets = studies[1:]
    for study in studies:
        first_version = list_first_version_runs(study)
        subsets += [first_version, list_plain_runs(first_version)]
    return subsets


def is_written_group(run: RunMetrics) -> bool:
    """Return whether a run of the sweep has a group size that the user has set."""
    trial = run.trial
    is_grouped = trial.ranks_per_worker > 1 and not trial.cell.is_per_node
    return is_grouped and "protocol" in trial.factors


def list_unsearched_runs(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the runs of 0.11.0, in which written groups had default settings."""
    former = []
    for run in runs:
        if not is_written_group(run):
            former.append(run)
        elif not run.trial.cell.is_later_form:
            former.append(replace(run, trial=_with_default_settings(run.trial)))
    return former


def _with_default_settings(trial: TrialInfo) -> TrialInfo:
    factors, origins = dict(trial.factors), dict(trial.origins)
    count = trial.settings.get(ACCUMULATION, 1)
    size = max(trial.ranks, REFERENCE_RANKS)
    if origins.get("rate") in ("searched", "formula"):
        batch = factors["problem.batch"] * trial.accumulation * size
        factors |= {key: resolve.DIGITS_DEFAULTS[key] for key in (LR, MOMENTUM)}
        factors |= {"optimizer.nesterov": False, REFERENCE_BATCH_KEY: batch}
        origins["rate"] = "default"
    if origins.get("budget") in ("searched", "formula"):
        factors[EPOCHS] = _find_default_epochs(size, count)
        origins["budget"] = "default"
    return replace(trial, factors=factors, tuning=None, origins=origins)


def _find_default_epochs(ranks: int, accumulation: int) -> float:
    growth = ranks / REFERENCE_RANKS * round(math.sqrt(accumulation), 1)
    return float(resolve.DIGITS_DEFAULTS[resolve.BUDGET]["epochs"] * growth)


def _list_named_runs(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the algorithms as they are written, which 0.9.0 ran without forms."""
    named = []
    for run in runs:
        trial = run.trial
        kind, *written = trial.cell.row.split(", ")
        width = communication.sixteen_bit_dtype(trial.settings)
        is_form = (
            trial.algorithm != kind
            or (width and width not in written)
            or ACCUMULATION in trial.settings
            or trial.settings.get(DROP_STRAGGLERS)
        )
        if trial.cell.addition == "plain" or not (trial.cell.row and is_form):
            plain = replace(trial, cell=CellSpec(), choice=None)
            named.append(replace(run, trial=plain))
    return named


def list_first_version_runs(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the runs that version 1 of the sweep had, with its settings."""
    former = []
    for run in runs:
        trial = run.trial
        if trial.choice and not trial.choice.needs_probes:  # the form in float32
            continue
        if trial.cell.addition:
            continue
        if "protocol" not in trial.factors:
            former.append(run)
            continue
        is_large = PARAMETERS_KEY in trial.factors
        is_new_form = trial.facts and trial.facts.balances and not is_large
        if trial.settings.get(ACCUMULATION, 1) <= (
            1 if is_new_form else MAX_ACCUMULATION
        ):
            former.append(replace(run, trial=_with_first_settings(trial)))
    return former


def _with_first_settings(trial: TrialInfo) -> TrialInfo:
    factors, record = dict(trial.factors), trial.tuning
    count = trial.settings.get(ACCUMULATION, 1)
    size = max(trial.ranks, REFERENCE_RANKS)
    defaults = {key: resolve.DIGITS_DEFAULTS[key] for key in (LR, MOMENTUM)}
    if trial.origins.get("rate") != "written":
        batch = factors["problem.batch"] * trial.accumulation // count
        factors |= {"optimizer.nesterov": False, REFERENCE_BATCH_KEY: batch * size}
    elif factors[LR] == defaults[LR]:  # only a written rate was kept from growing
        factors[REFERENCE_BATCH_KEY] //= count
    if factors["problem.batch"] == SHIPPED.problem["batch"]:
        factors[REFERENCE_BATCH_KEY] *= (
            FORMER.problem["batch"] // SHIPPED.problem["batch"]
        )

    epochs = _find_default_epochs(size, count)
    has_target = factors["measure.target.loss"] == FORMER.measure["target"]["loss"]
    if record and EPOCHS in record.chosen and has_target:
        record = structs.replace(record, default={EPOCHS: epochs})
        factors[EPOCHS] *= count  # the budgets of a row's accumulations differed
    else:
        record = None
        if trial.origins.get("rate") != "written":
            factors |= defaults
        if trial.origins.get("budget") != "written" and factors[EPOCHS]:
            factors[EPOCHS] = epochs
    label = trial.label
    buckets = forms.count_buckets(factors.get(PARAMETERS_KEY, 0))
    if trial.settings.get("buckets") == buckets:
        label = re.sub(r"buckets \d+", f"buckets {forms.BUCKETS}", label)
    return replace(trial, factors=factors, tuning=record, origins={}, label=label)


def list_plain_runs(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the runs of 0.8.0, which had no large messages, forms or own budgets."""
    plain = []
    for run in runs:
        trial, record = run.trial, run.trial.tuning
        if PARAMETERS_KEY in trial.factors or ACCUMULATION in trial.settings:
            continue
        if record and EPOCHS in record.chosen and EPOCHS in record.default:
            chosen = {key: x for key, x in record.chosen.items() if key != EPOCHS}
            factors = {**trial.factors, EPOCHS: record.default[EPOCHS]}
            tuning = structs.replace(record, chosen=chosen)
            trial = replace(trial, factors=factors, tuning=tuning)
        plain.append(replace(run, trial=trial))
    return plain
