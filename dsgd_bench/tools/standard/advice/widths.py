"""The 16-bit variants of the measured forms.

Only the bytes between nodes take less time; latency and copies within a node remain.
Rounding destroys markers, so 16-bit trials correct only the throughput.

The conversion is assumed to cost one more update, and one core of the host limits
AD-PSGD's averaging. The marker statistics stay those of the 32-bit trials, except that
DASGD's gradients arrive sooner.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from dsgd_bench.analysis.metrics.gpu_path import GPU_AWARE, IPC, find_gpu_path
from dsgd_bench.analysis.step_model import time_step
from dsgd_bench.config.standard.benchmark_forms import FormKey
from dsgd_bench.config.training_call import can_halve_messages
from dsgd_bench.fabric.step_timers import SIXTEEN_BIT_AVERAGE_STREAMS, STREAMS_PER_PASS
from dsgd_bench.spec.network import CPU_UPDATE, PCIE_STAGING
from dsgd_bench.tools.standard.advice.candidates import confirm, select_trials
from dsgd_bench.tools.standard.advice.cluster import Cluster
from dsgd_bench.tools.standard.advice.grid import GridEntry
from dsgd_bench.tools.standard.advice.options import Option
from dsgd_bench.tools.standard.hours import derivation
from dsgd_bench.tools.standard.hours.batch_curve import BatchCurve

MIN_GAIN = 1.01
"""Ratio of hours from which rounding the messages is worth a change."""


class Correction(NamedTuple):
    """The seconds by which a 16-bit trial has exceeded the derived ones."""

    update: float
    transfer: float
    step: float


Corrections = dict[FormKey, Correction]


def measure_corrections(
    forms: Sequence[Option], entries: Sequence[GridEntry], cluster: Cluster
) -> Corrections:
    """Compare the variants of the undisturbed forms with their trials in `entries`."""
    corrections = {}
    for option in _derive_variants(forms, cluster):
        trials = select_trials(option.form, entries)
        if not (trials and trials[0].config):
            continue
        group, state = cluster.select_runs(trials[0].config.group)
        if state != cluster.state:
            continue
        derived = option.curve.model
        fitted = derivation.refit_model(derived, group, state)
        expected = time_step(derived, option.curve.slowdown, trials[0].accumulation)
        corrections[option.form.key] = Correction(
            update=fitted.update - derived.update,
            transfer=fitted.transfer - derived.transfer,
            step=derivation.time_measured_step(group) - expected,
        )
    return corrections


def send_sixteen_bits(
    forms: Sequence[Option],
    entries: Sequence[GridEntry],
    cluster: Cluster,
    corrections: Corrections,
) -> list[Option]:
    """Return the variants of one situation's forms, given its measured `entries`."""
    variants = []
    for option in _derive_variants(forms, cluster):
        update, transfer = option.curve.model.update, option.curve.model.transfer
        if own := corrections.get(option.form.key):
            update += own.update
            transfer += own.transfer
        else:  # a form must not replace a disappointing one only for lack of a trial
            row = option.form.row
            excesses = [x.step for key, x in corrections.items() if key.row == row]
            update += max([0.0, *excesses])
        curve = option.curve.with_costs(
            update=max(update, 0.0), transfer=max(transfer, 0.0)
        )
        variants.append(confirm(replace(option, curve=curve), entries, cluster))
    return variants


def _derive_variants(forms: Sequence[Option], cluster: Cluster) -> Iterator[Option]:
    if cluster.size.nodes <= 1 or not forms:
        return
    # Rounding and widening pass over about as much memory as the plainest update.
    conversion = min(option.curve.model.update for option in forms)
    for option in forms:
        model = option.curve.model
        on_links = option.round_seconds or cluster.state.time_traffic(model)
        if not (on_links and can_halve_messages(option.form, option.facts)):
            continue
        transfer = max(
            _shorten(model.whole_transfer, on_links), _time_averaging(option)
        )
        halved = model.with_whole_transfer(transfer)
        curve = option.curve.with_costs(
            transfer=halved.transfer,
            update=model.update + conversion,
            node_bits=model.node_bits / 2,
        )
        # Gradients that nobody waits for are late by less time.
        staleness = {
            accumulation: found._replace(step=_shorten(found.step, on_links))
            for accumulation, found in curve.staleness.items()
        }
        residuals = _scale_residuals(option.curve, halved.transfer)
        yield replace(
            option,
            form=option.form.halved(),
            curve=replace(curve, staleness=staleness, residuals=residuals),
            handicap=MIN_GAIN * option.handicap,
        )


def _scale_residuals(curve: BatchCurve, transfer: float) -> dict[int, float]:
    """Return the errors of a curve's model that remain with a shorter `transfer`.

    Overlapped pairs wait for busy partners only while transfers outlast the gradients.
    """
    model, residuals = curve.model, dict(curve.residuals)
    if model.traffic == "pairs" and model.overlaps:
        for accumulation in residuals:
            hidden = accumulation * model.gradient
            if model.transfer > max(hidden, transfer):
                exposed = max(transfer - hidden, 0.0)
                residuals[accumulation] *= exposed / (model.transfer - hidden)
    return residuals


def _time_averaging(option: Option) -> float:
    """Return the seconds in which one host core averages a pair of 16-bit models.

    For trials on MPI, that core is assumed to be as fast as in a simulated GPU node.
    """
    if option.curve.model.traffic != "pairs" or not option.measured:
        return 0.0
    run = option.measured[0].all_runs[0]
    if find_gpu_path(run) in (IPC, GPU_AWARE):
        return 0.0
    core_rate = PCIE_STAGING.host_rate
    if run.fabric == "virtual":
        core_rate = (
            run.trial.factors.get("network.staging.host_rate") or CPU_UPDATE.rate
        )
    message_bits = 8 * run.traffic.model_bytes / 2
    return SIXTEEN_BIT_AVERAGE_STREAMS / STREAMS_PER_PASS * message_bits / core_rate


def _shorten(seconds: float, on_links: float) -> float:
    return seconds - min(seconds, on_links) / 2
