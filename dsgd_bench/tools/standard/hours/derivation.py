"""Derivation of a form's `BatchCurve` from its trials, or from its traffic alone.

Undisturbed trials give the gradient time, the update and the transfer. If a form was
omitted for its traffic, its transfer follows from the rate of the links, and its marker
statistics from its schedule. The statistics do not change with the accumulation, except
for DASGD's unseen gradients: its messages take a fixed time, so fewer gradients arrive
late if steps are longer, but not fewer than on a fast network.

An added algorithm counts as overlapping if one of its steps took less than the sum of
its gradient and transfer times.
"""

from collections.abc import Sequence
from dataclasses import replace
from statistics import fmean, harmonic_mean

import numpy as np

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.labels import RECOVERY_KEY
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.step_model import (
    StepModel,
    bisect,
    divide_work,
    time_step,
)
from dsgd_bench.slowdowns.kinds import MODELED_SLOWDOWNS
from dsgd_bench.spec.trial import SlowdownSpec
from dsgd_bench.tools.standard.hours.batch_curve import BatchCurve, Staleness
from dsgd_bench.tools.standard.hours.cluster_state import EVEN, ClusterState
from dsgd_bench.tools.standard.hours.prediction import (
    VALID,
    predict_hours,
    worker_batch,
)

DELIVERY_ROUNDS = 1.5
"""Mean rounds of traffic until a gradient arrives: it waits for the sum in flight."""

JUST_VISIBLE = 1.0001
"""Ratio by which the longest transfer that counts as hidden lengthens a step."""


HIDDEN_MARGIN = 1.1
"""Ratio to the slowest gradient up to which an overlapped transfer may be noise."""

MIN_LINK_USE = 0.5
"""Share of the link's rate that a transfer is assumed to reach, if it was not timed."""


def find_slowdown(trial: TrialInfo) -> SlowdownSpec | None:
    """Return a trial's slowdown; None if a `StepModel` cannot describe it."""
    settings = trial.factors
    if settings["slowdown.kind"] not in MODELED_SLOWDOWNS or _disturbs_transfers(trial):
        return None
    names = "kind", "ranks", "factor", "probability", "alpha"
    return SlowdownSpec(**{name: settings[f"slowdown.{name}"] for name in names})


def fit_curve(
    group: RunGroup, state: ClusterState = EVEN, *, overlaps: bool = False
) -> BatchCurve:
    """Return the curve whose model explains one configuration with a throughput.

    A transfer that accumulation hides is assumed to last the whole step, since shorter
    steps expose it. `overlaps` says that the form overlaps without declaring it.
    """
    trial, seconds = group.first.trial, time_measured_step(group)
    accumulation = trial.accumulation
    slowdown = find_slowdown(trial) or SlowdownSpec()
    model = _measure_work(group, state)
    model = model._replace(overlaps=model.overlaps or overlaps)
    if model.overlaps and accumulation > 1:
        seconds = max(seconds, JUST_VISIBLE * time_step(model, slowdown, accumulation))
    model = _fit_transfer(model, state, slowdown, accumulation, seconds)
    curve = _create_curve(trial, model, slowdown)
    return replace(pass_through(curve, [group]), residuals={})


def fit_unknown_form(
    groups: Sequence[RunGroup], state: ClusterState, traffic: float
) -> BatchCurve:
    """Return the curve of an added algorithm, from its groups by accumulation.

    It overlaps if a step was too short for its gradients and then its transfer.
    `traffic` is the seconds of that transfer if an omitted trial has recorded them.
    """
    first, trial = groups[0], groups[0].first.trial
    curve = fit_curve(first, state)
    model = curve.model
    is_identical = trial.facts is not None and "identical" in trial.facts.traits
    if model.overlaps or is_identical or curve.least_late is not None:
        return curve
    if trial.nodes == model.workers and not state.links:
        traffic = state.time_traffic(model) or traffic
    expected = max(traffic, model.transfer)
    for group in groups:
        hidden = expected - fit_curve(group, state).model.transfer
        gradients = group.first.trial.accumulation * model.gradient
        if hidden > min(expected, gradients) / 2:
            curve = fit_curve(first, state, overlaps=True)
            if trial.accumulation == 1:
                return curve
            return replace(curve, model=curve.model._replace(transfer=expected))
    return curve


def attribute_waiting(
    curve: BatchCurve,
    group: RunGroup,
    state: ClusterState,
    undisturbed: StepModel | None,
) -> BatchCurve:
    """Count the wait for recorded stragglers and pauses as gradient time.

    Workers that are slow in turn wait for longer than their mean delays explain. Unlike
    a transfer, that time grows with the accumulation.
    """
    trial, model = group.first.trial, curve.model
    if find_slowdown(trial) or _disturbs_transfers(trial):
        return curve
    transfer = state.time_traffic(model) / MIN_LINK_USE
    if undisturbed:
        transfer = undisturbed.transfer
    if transfer >= model.transfer:
        return curve
    fixed = model.update + model.group
    work = (
        time_step(model._replace(transfer=0.0), curve.slowdown, trial.accumulation)
        - fixed
    )
    slowed = time_measured_step(group) - fixed - (0.0 if model.overlaps else transfer)
    delays = tuple(delay * slowed / work for delay in model.delays)
    return replace(curve, model=model._replace(transfer=transfer, delays=delays))


def measure_fixed_fraction(group: RunGroup, state: ClusterState) -> float:
    """Return the share of a gradient's time that is fixed, given balanced runs.

    If gradients are computed, it shows as a longer time per sample on the rank with the
    smallest batch. An emulated gradient has it as a setting.
    """
    trial = group.first.trial
    model, slowdown = _create_model(trial, state), find_slowdown(trial)
    timed = [run.times.sample_seconds for run in group.runs]
    timed = [seconds for seconds in timed if len(seconds) == model.workers]
    if trial.factors["compute.mode"] != "measured" or not timed or slowdown is None:
        return model.fixed_fraction
    per_sample = np.median(timed, axis=0) / model.by_worker(model.paces)[:, 0]
    batches = divide_work(model, slowdown)
    smallest, largest = batches.argmin(), batches.argmax()

    def is_too_low(fraction: float) -> bool:
        guess = model._replace(fixed_fraction=fraction)
        shares = divide_work(guess, slowdown)
        costs = guess.scale_gradient(shares) / shares
        expected = per_sample[largest] * costs[smallest] / costs[largest]
        return bool(shares[smallest] < 1.0 and expected < per_sample[smallest])

    return bisect(is_too_low, 1.0)


def attribute_fixed_cost(curve: BatchCurve, unbalanced: StepModel) -> BatchCurve:
    """Count the wait for a balanced rank's fixed cost as gradient time.

    The first shares ignore that cost, so a short trial waits for it. Unlike a transfer,
    that wait grows with the accumulation.
    """
    model = curve.model
    transfer = model.with_whole_transfer(unbalanced.whole_transfer).transfer
    gradients = model._replace(transfer=0.0, update=0.0, group=0.0)
    work = time_step(gradients, curve.slowdown, 1)
    slowest = time_step(gradients._replace(balances=False), curve.slowdown, 1)
    waiting = min(max(model.transfer - transfer, 0.0), model.fixed_fraction * slowest)
    corrected = model._replace(
        gradient=model.gradient * (1 + waiting / work),
        transfer=model.transfer - waiting,
    )
    return replace(curve, model=corrected)


def refit_model(model: StepModel, group: RunGroup, state: ClusterState) -> StepModel:
    """Return a derived model with the update and the transfer of undisturbed runs."""
    accumulation, seconds = group.first.trial.accumulation, time_measured_step(group)
    model = model._replace(update=_measure_work(group, state).update)
    hidden = time_step(model._replace(transfer=0.0), SlowdownSpec(), accumulation)
    if model.overlaps and seconds < HIDDEN_MARGIN * hidden:
        return model
    return model.fit(SlowdownSpec(), accumulation, seconds)


def estimate_curve(
    trial: TrialInfo,
    gradient: float,
    update: float,
    traffic: float,
    state: ClusterState = EVEN,
) -> BatchCurve:
    """Return the curve of a form that has not run, given the seconds of its costs."""
    model = _create_model(trial, state)._replace(gradient=gradient, update=update)
    curve = _create_curve(trial, model._replace(transfer=traffic), SlowdownSpec())
    if curve.least_late is None:
        return curve
    late = max(
        DELIVERY_ROUNDS * (model.workers - 1) * traffic / gradient, curve.least_late
    )
    return replace(curve, model=model, staleness={1: Staleness(late, 0.0, gradient)})


def pass_through(curve: BatchCurve, groups: Sequence[RunGroup]) -> BatchCurve:
    """Return a curve with the measurements of its form under its condition."""
    residuals, staleness = {}, {}
    for group in groups:
        found, seconds = predict_hours(group), time_measured_step(group)
        accumulation = group.first.trial.accumulation
        modeled = time_step(curve.model, curve.slowdown, accumulation)
        residuals[accumulation] = seconds - modeled
        if found.status == VALID:
            late = (found.unseen or 0.0) - (curve.model.workers - 1) / 2
            staleness[accumulation] = Staleness(late, found.spread or 0.0, seconds)
    return replace(curve, residuals=residuals, staleness=staleness or curve.staleness)


def time_measured_step(group: RunGroup) -> float:
    """Return the seconds in which the workers of some runs took one step each."""
    trial = group.first.trial
    samples = trial.workers * worker_batch(trial) * trial.accumulation
    return samples / (predict_hours(group).samples_per_second or 0.0)


def _fit_transfer(
    model: StepModel,
    state: ClusterState,
    slowdown: SlowdownSpec,
    accumulation: int,
    seconds: float,
) -> StepModel:
    """Fit the transfer to a measured step, or to the link rate if a fault hides it."""
    traffic = state.time_traffic(model)
    if model.slow_share < 1.0 and traffic:
        model = model._replace(transfer=traffic)
        if model.overlaps and traffic <= accumulation * model.gradient:
            return model
        model = model._replace(slow_share=1.0)
        if seconds < time_step(model, slowdown, accumulation):
            return model.fit_slow_share(slowdown, accumulation, seconds)
    model = model.fit(slowdown, accumulation, seconds)
    waits_for_slowest = model.paces and model.waits_for != "none"
    if traffic and waits_for_slowest and model.overlaps and accumulation == 1:
        # A transfer that a slow rank has hidden can show once that rank is gone.
        slowest = model.gradient * max(model.paces)
        if model.transfer < HIDDEN_MARGIN * slowest:
            return model._replace(transfer=min(traffic, slowest))
    return model


def _disturbs_transfers(trial: TrialInfo) -> bool:
    keys = "slowdown.links.seconds", "slowdown.links.bandwidth", RECOVERY_KEY
    return any(trial.factors.get(key) for key in keys)


def _measure_work(group: RunGroup, state: ClusterState) -> StepModel:
    """Return a model with every cost of a configuration but its transfer."""
    trial, seconds, shares = group.first.trial, time_measured_step(group), group.shares

    def time_spans(*spans: str) -> float:
        return seconds * sum(shares.get(span, 0.0) for span in spans)

    model = _create_model(trial, state)
    paces = model.by_worker(model.paces)
    leaders = paces[:, 0].tolist()  # the spans are those of each worker's first rank
    takes_equal_shares = model.waits_for != "none"
    mean_pace = fmean(leaders) if takes_equal_shares else harmonic_mean(leaders)
    if model.balances:
        model = model._replace(fixed_fraction=measure_fixed_fraction(group, state))
        batches = divide_work(model, find_slowdown(trial) or SlowdownSpec())
        mean_pace = fmean(model.scale_gradient(batches) * leaders)
    work = trial.accumulation * trial.factors["compute.seconds"]
    if not work and model.paces and not takes_equal_shares:
        work = trial.accumulation * _measure_healthy_gradient(group, model)
    work = work or (time_spans("compute", "loading") or seconds) / mean_pace
    model = model._replace(
        gradient=work / trial.accumulation,
        update=time_spans("update", "other"),
        node_bits=_count_node_bits(group, model),
    )
    slowdown = find_slowdown(trial)
    if slowdown is None:
        mean_delay = 1 + time_spans("injected") / work
        delays = _measure_delays(group) or (mean_delay,) * trial.ranks
        return model._replace(delays=delays)
    if slowdown == SlowdownSpec():  # otherwise this span includes unknown waiting
        waiting = work * float(np.mean(paces.max(axis=1) - leaders))
        return model._replace(group=max(time_spans("group") - waiting, 0.0))
    return model


def _measure_healthy_gradient(group: RunGroup, model: StepModel) -> float:
    """Return a healthy rank's seconds per micro-batch; 0 if only totals are stored.

    The totals depend on how asynchronous workers have divided the steps: by their
    speeds on fast links, but almost equally on slow ones.
    """
    timed = [run.times.sample_seconds for run in group.runs if run.times.sample_seconds]
    if not timed:
        return 0.0
    per_sample = model.by_worker(tuple(np.median(timed, axis=0)))
    healthy = per_sample[:, 0] / model.by_worker(model.paces)[:, 0]
    return float(group.first.trial.factors["problem.batch"] * healthy.mean())


def _measure_delays(group: RunGroup) -> tuple[float, ...]:
    """Return each rank's mean slowdown factor; nothing if only totals are stored."""
    times = [run.times for run in group.runs if run.times.injected_seconds]
    if not times:
        return ()
    injected = np.mean([run.injected_seconds for run in times], axis=0)
    own = np.mean([run.sample_seconds for run in times], axis=0)
    return tuple((1 + injected / np.where(own > 0.0, own, np.inf)).tolist())


def _count_node_bits(group: RunGroup, model: StepModel) -> float:
    trial, traffic = group.first.trial, group.first.traffic
    if trial.nodes <= 1:
        return 0.0
    if trial.servers:
        return 8 * traffic.model_bytes * trial.workers / trial.servers
    sent = 8 * (traffic.bytes_out or 0.0)
    if (
        model.traffic == "all-reduce"
    ):  # the ranks of a node reduce their gradients first
        return 2 * (1 - 1 / trial.nodes) * sent
    if model.traffic == "pairs":
        # Only the initiator counts an averaging, but both links carry it.
        sent = 8 * traffic.model_bytes if model.overlaps else 2 * sent
    return sent * trial.workers / trial.nodes


def _create_model(trial: TrialInfo, state: ClusterState) -> StepModel:
    """Return the model of a trial's algorithm, without any costs."""
    model = StepModel(
        trial.workers,
        0.0,
        ranks_per_worker=trial.ranks_per_worker,
        fixed_fraction=trial.factors.get("compute.fixed_fraction") or 0.0,
    )
    if (facts := trial.facts) is None:
        return state.apply(model)
    waits_for = "neighbors" if facts.waits_for.startswith("neighbors") else "all"
    buckets = trial.settings.get("buckets")
    model = model._replace(
        waits_for="none" if facts.keeps_step is False else waits_for,
        overlaps=bool(facts.overlapped_form_of) and "identical" not in facts.traits,
        balances=facts.balances,
        batch=worker_batch(trial),
        buckets=buckets if isinstance(buckets, int) and buckets > 0 else 1,
        traffic=facts.traffic,
    )
    return state.apply(model)


def _create_curve(
    trial: TrialInfo, model: StepModel, slowdown: SlowdownSpec
) -> BatchCurve:
    """Return a curve with the statistics that the benchmark's forms have in theory.

    A gradient that m of n models share adds 1/m - 1/n to the spread. Gossip doubles m
    in every step, and m is 1 for a step if a worker goes on before its message arrives.
    """
    curve, workers = BatchCurve(model, slowdown, worker_batch(trial)), model.workers
    if trial.facts and trial.facts.staleness == "sets":
        summed = trial.settings.get("every", 1) or workers
        return replace(curve, least_late=(workers - 1) * (summed + 1) / 2)
    holders = [1] if model.overlaps or model.waits_for == "none" else []
    if model.waits_for != "all":
        holders += [2**hop for hop in range(1, workers.bit_length())]
    spread = sum(1 / count - 1 / workers for count in holders)
    return replace(curve, staleness={1: Staleness(spread=spread)})
