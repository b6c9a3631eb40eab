"""The forms that compete for each row, on the cluster as it is."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from statistics import median

from dsgd_bench.algorithms import BALANCED
from dsgd_bench.analysis.diagnosis.findings import Fault
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.standard.trial_kinds import find_changes
from dsgd_bench.config.standard.benchmark_forms import (
    BUCKETED_FORM,
    AlgorithmForm,
    FormKey,
)
from dsgd_bench.tools.standard.advice.cluster import Cluster
from dsgd_bench.tools.standard.advice.grid import GridEntry, Omission, ResultGrid
from dsgd_bench.tools.standard.advice.options import Option
from dsgd_bench.tools.standard.advice.ranking import MIN_LEAD
from dsgd_bench.tools.standard.advice.rows import UNDISTURBED, Situation, is_added
from dsgd_bench.tools.standard.hours import derivation
from dsgd_bench.tools.standard.hours.batch_curve import BatchCurve
from dsgd_bench.tools.standard.hours.cluster_state import move_model
from dsgd_bench.tools.standard.hours.prediction import (
    DAMAGED,
    DRIFTING,
    FAILED,
    SHORT,
    VALID,
)

WEIGHT_PRESERVING_TRAITS = {
    "mean-preserving",
    "push-sum",
    "one-batch",
    "per-gradient-lr",
}

Forms = dict[FormKey, Option]


def list_forms(
    grid: ResultGrid, situation: Situation, cluster: Cluster
) -> list[Option]:
    """Return every form that can be ranked in a situation, whether or not it ran there.

    The costs of a form come from its undisturbed trials, if it has any.
    """
    slowdown = derivation.find_slowdown(grid.find_trial(situation))
    undisturbed = _fit_forms(grid, Situation(UNDISTURBED, situation.size), cluster, {})
    forms = undisturbed
    if situation.condition != UNDISTURBED:
        forms = _fit_forms(grid, situation, cluster, undisturbed)
    if slowdown:
        omitted = _estimate_omitted_forms(grid, situation, cluster, undisturbed)
        forms = omitted | forms | undisturbed

    entries = grid.entries.get(situation, [])
    rows = {entry.row for entry in entries} | grid.omitted_rows(situation)
    rows -= {entry.row for entry in entries if entry.status == DAMAGED}
    options = []
    for key, option in forms.items():
        own = [entry for entry in entries if entry.form.key == key]
        is_verified = option.is_verified or any(entry.is_ranked for entry in own)
        # Longer steps only help a sound exchange, so drift in them is chance.
        tests = [entry for entry in own if entry.accumulation == 1 or not is_verified]
        is_sound = all(entry.status in (VALID, SHORT) for entry in tests)
        if option.form.row not in rows or not is_sound:
            continue
        measured = tuple(x for x in own if x.status in (VALID, SHORT, DRIFTING))
        slowed = replace(option.curve, slowdown=slowdown or option.curve.slowdown)
        curve = _pass_through(slowed, measured, cluster)
        handicap = _find_handicap(grid, situation, option.form) if measured else 1.0
        options.append(
            replace(
                option,
                curve=curve,
                measured=measured,
                handicap=handicap,
                is_verified=is_verified,
            )
        )
    return options


def select_trials(form: AlgorithmForm, entries: Sequence[GridEntry]) -> list[GridEntry]:
    """Return the entries that have timed a form, by accumulation."""
    timed = [x for x in entries if x.rate and x.status not in (DAMAGED, FAILED)]
    own = [entry for entry in timed if entry.form.key == form.key]
    return sorted(own, key=lambda entry: entry.accumulation)


def confirm(option: Option, entries: Sequence[GridEntry], cluster: Cluster) -> Option:
    """Return a derived option with the throughput of any trials that have run it."""
    measured = select_trials(option.form, entries)
    if not (measured and option.deployment.keeps_hosts):
        return option
    curve = _pass_through(option.curve, measured, cluster)
    return replace(option, curve=curve, measured=tuple(measured))


def _pass_through(
    curve: BatchCurve, measured: Sequence[GridEntry], cluster: Cluster
) -> BatchCurve:
    """Return a curve with the measurements that had the cluster's present faults."""
    groups, is_partial = [], False
    for config in filter(None, (entry.config for entry in measured)):
        group, state = cluster.select_runs(config.group)
        if state == cluster.state:
            groups.append(group)
            is_partial |= group is not config.group
    return replace(derivation.pass_through(curve, groups), is_hypothetical=is_partial)


def _fit_forms(
    grid: ResultGrid,
    situation: Situation,
    cluster: Cluster,
    undisturbed: Mapping[FormKey, Option],
) -> Forms:
    """Return each form that has run, with the costs at its least accumulation."""
    by_form = defaultdict(list)
    for entry in sorted(grid.entries.get(situation, ()), key=lambda x: x.accumulation):
        by_form[entry.form.key].append(entry)
    omitted = _find_traffic_omissions(grid, situation)
    has_bucketed = BUCKETED_FORM.key in {*by_form, *omitted, *undisturbed}
    derives_balancing = has_bucketed and cluster.find_affected(Fault.SLOW_RANK)
    forms = {}
    for key, entries in by_form.items():
        first = entries[0]
        if not (first.config and first.status in (VALID, SHORT)):
            continue
        if derives_balancing and find_changes(first.config.group.first.trial).balances:
            continue  # it confirms that remedy
        timed = [
            cluster.select_runs(entry.config.group)
            for entry in entries
            if entry.config and entry.status in (VALID, SHORT)
        ]
        group, state = timed[0]
        if is_added(first.form):
            alike = [other for other, during in timed if during == state]
            traffic = omitted[key].reason.round_seconds if key in omitted else 0.0
            curve = derivation.fit_unknown_form(alike, state, traffic)
        else:
            curve = derivation.fit_curve(group, state)
        calm = undisturbed[key].curve.model if key in undisturbed else None
        curve = derivation.attribute_waiting(curve, group, state, calm)
        bucketed = undisturbed.get(BUCKETED_FORM.key)
        if bucketed and first.form.kind == BALANCED and first.accumulation == 1:
            curve = derivation.attribute_fixed_cost(curve, bucketed.curve.model)
        if state != cluster.state:
            curve = replace(curve, model=move_model(curve.model, state, cluster.state))
        # Theory replaces the statistics of a short trial, but cannot know a delay.
        if first.is_ranked or curve.least_late is None:
            is_verified = first.is_ranked or not is_added(first.form)
            facts = group.first.trial.facts
            forms[key] = Option(first.form, curve, is_verified=is_verified, facts=facts)
    return forms


def _estimate_omitted_forms(
    grid: ResultGrid,
    situation: Situation,
    cluster: Cluster,
    undisturbed: Mapping[FormKey, Option],
) -> Forms:
    """Return the forms that were omitted for traffic, with the usual gradient time."""
    gradient, update = grid.find_trial(situation).factors["compute.seconds"], 0.0
    if models := [option.curve.model for option in undisturbed.values()]:
        gradient = median(model.gradient for model in models)
        update = median(model.update for model in models)
    forms = {}
    omissions = _find_traffic_omissions(grid, situation)
    for key, (_, form, reason, trial) in omissions.items():
        if gradient and (not is_added(form) or _may_have_hours(trial)):
            curve = derivation.estimate_curve(
                trial, gradient, update, reason.round_seconds, cluster.state
            )
            forms[key] = Option(
                form,
                curve,
                is_verified=not is_added(form),
                facts=trial.facts,
                round_seconds=reason.round_seconds,
            )
    return forms


def _find_traffic_omissions(
    grid: ResultGrid, situation: Situation
) -> dict[FormKey, Omission]:
    """Return the first repeats that were omitted for traffic, here or undisturbed."""
    relevant = situation, Situation(UNDISTURBED, situation.size)
    omissions = {}
    for omission in grid.omitted:
        is_first = omission.situation in relevant and not omission.trial.repeat
        is_variant = omission.form.message_bits == 16
        if is_first and omission.reason.round_seconds and not is_variant:
            omissions[omission.form.key] = omission
    return omissions


def _may_have_hours(trial: TrialInfo) -> bool:
    """Return whether an algorithm's declared traits allow a prediction of hours."""
    facts = trial.facts
    return facts is not None and bool(facts.traits & WEIGHT_PRESERVING_TRAITS)


def _find_handicap(
    grid: ResultGrid, situation: Situation, form: AlgorithmForm
) -> float:
    """Return the lead that a form needs if it lost its pilot, and so ran only once."""
    if (situation, form.key) not in grid.defeated:
        return 1.0
    chosen = grid.fixed_batch_cells(situation).get(form.row)
    if not (chosen and chosen.runs):
        return MIN_LEAD
    rates = [run.times.samples_per_second or 1.0 for run in chosen.runs]
    return MIN_LEAD * max(rates) / min(rates)
