"""Sensitivity of the advice: the same options, ranked under other assumptions."""

from collections.abc import Iterator

from dsgd_bench.spec.network import CPU_UPDATE, GPU_UPDATE
from dsgd_bench.tools.standard.advice.advisor import MIN_NOTABLE_GAIN, Advice
from dsgd_bench.tools.standard.advice.assumptions import Assumptions
from dsgd_bench.tools.standard.advice.grid import GridEntry
from dsgd_bench.tools.standard.advice.options import assess_rows
from dsgd_bench.tools.standard.advice.ranking import MIN_LEAD
from dsgd_bench.tools.standard.advice.rows import Situation

GUESS_ERROR = 4
"""Factor by which a guessed critical batch may easily be wrong."""


def compare_rows(
    advice: Advice, situation: Situation, row: str, other: str
) -> list[float]:
    """Return a row's speedup over another at a smaller and a larger critical batch."""
    speedups = []
    for assumptions in _vary_critical_batch(advice):
        rows = assess_rows(advice.options[situation], assumptions)
        if row in rows and other in rows:
            speedups.append(rows[other].cost.value / rows[row].cost.value)
    return speedups


def find_guess_winners(advice: Advice, situation: Situation) -> list[GridEntry | None]:
    """Return any other row that wins below and above a guessed critical batch."""
    if not advice.target.assumes_critical_batch:
        return [None, None]
    return [
        _find_upset(advice, situation, assumptions, MIN_NOTABLE_GAIN)
        for assumptions in _vary_critical_batch(advice)
    ]


def find_gpu_update_winner(advice: Advice, situation: Situation) -> GridEntry | None:
    """Return the row that would win if emulated gradients met a GPU's update."""
    settings = advice.grid.find_trial(situation).factors
    rate = settings.get("network.update.rate") or CPU_UPDATE.rate
    is_emulated = settings["compute.seconds"] and settings["compute.device"] == "cpu"
    if not is_emulated or rate >= GPU_UPDATE.rate:
        return None
    on_gpus = advice.assumptions._replace(update_scale=rate / GPU_UPDATE.rate)
    return _find_upset(advice, situation, on_gpus, MIN_LEAD)


def _vary_critical_batch(advice: Advice) -> Iterator[Assumptions]:
    assumed = advice.target.critical_batch
    for batch in assumed / GUESS_ERROR, assumed * GUESS_ERROR:
        target = advice.target._replace(critical_batch=batch)
        yield advice.assumptions._replace(target=target)


def _find_upset(
    advice: Advice, situation: Situation, assumptions: Assumptions, margin: float
) -> GridEntry | None:
    """Return the row that beats the advised one by `margin`, if any."""
    rows = assess_rows(advice.options[situation], assumptions)
    advised = rows.get(advice.standings[situation].winner)
    if advised is None:
        return None
    best = min(rows.values(), key=lambda entry: entry.cautious_cost)
    return best if margin * best.cautious_cost < advised.cautious_cost else None
