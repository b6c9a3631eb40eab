"""Sensitivity of the advice: the same options, ranked under other assumptions."""

from dsgd_bench.analysis.standard.advice.advisor import MIN_NOTABLE_GAIN, Advice
from dsgd_bench.analysis.standard.advice.assumptions import Assumptions
from dsgd_bench.analysis.standard.advice.grid import GridEntry
from dsgd_bench.analysis.standard.advice.options import assess_rows
from dsgd_bench.analysis.standard.advice.ranking import MIN_LEAD
from dsgd_bench.analysis.standard.advice.rows import Situation
from dsgd_bench.spec.network import CPU_UPDATE, GPU_UPDATE

MAX_DOUBLINGS = 6
"""Doublings and halvings of the critical batch with which the advice is tested."""


def find_critical_batch_range(
    advice: Advice, situation: Situation
) -> tuple[float, float]:
    """Return the tested critical batches between which the advised row holds."""

    def extend(factor: float) -> float:
        batch = advice.target.critical_batch
        for _ in range(MAX_DOUBLINGS):
            target = advice.target._replace(critical_batch=batch * factor)
            assumptions = advice.assumptions._replace(target=target)
            if _find_upset(advice, situation, assumptions, MIN_NOTABLE_GAIN):
                break
            batch *= factor
        return batch

    return extend(0.5), extend(2.0)


def find_gpu_update_winner(advice: Advice, situation: Situation) -> GridEntry | None:
    """Return the row that would win if emulated gradients met a GPU's update."""
    settings = advice.grid.find_trial(situation).factors
    rate = settings.get("network.update.rate") or CPU_UPDATE.rate
    is_emulated = settings["compute.seconds"] and settings["compute.device"] == "cpu"
    if not is_emulated or rate >= GPU_UPDATE.rate:
        return None
    on_gpus = advice.assumptions._replace(update_scale=rate / GPU_UPDATE.rate)
    return _find_upset(advice, situation, on_gpus, MIN_LEAD)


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
