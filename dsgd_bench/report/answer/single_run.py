"""The sentences on one run of a workload, which shows speeds but names no winner."""

from dsgd_bench.analysis.decision.evidence import MAX_SAMPLE_RATIO, MIN_SAMPLE_RATIO
from dsgd_bench.analysis.decision.result import Outcome, Result
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.report.answer import verdict_reason
from dsgd_bench.report.answer.names import ALL_REDUCE, name_side, name_subject
from dsgd_bench.report.answer.ratios import compare_samples, compare_speed, format_ratio


def state_break_even(result: Result) -> str:
    """Return the rival's gain in throughput, and the samples that would undo it."""
    ratio = result.throughput_ratio
    if result.rival is None or ratio is None:
        return "The throughputs are unknown."
    speed, samples = compare_speed(ratio), compare_samples(ratio)
    percent = round(100 * (ratio - 1))
    if percent > 0:
        limit = f"unless it needs {samples} samples"
    elif percent < 0:
        limit = f"only if it needs at least {samples} samples"
    else:
        limit = "only if it needs fewer samples"
    link = "as" if percent == 0 or ratio >= 2 else "than"
    return (
        f"{name_subject(result.rival, result)} processes samples {speed} {link}"
        f" {ALL_REDUCE}, so it wins {limit}."
    )


def describe_run(result: Result) -> str:
    """Return what the run showed, and why it may give no speedup."""
    if result.rival is None or result.baseline is None:
        return ""
    is_withheld = result.outcome is Outcome.NO_WINNER
    if result.factors is None:
        loser = max(result.rival, result.baseline, key=median_seconds)
        failure = verdict_reason.describe_failure(loser)
        text = f"In one run, {name_side(loser, result)} {failure}."
        if is_withheld:
            text += (
                " There is no winner, because the learning rate of"
                f" {result.rival.name} was not searched."
            )
        return text

    _, samples = result.factors
    if is_withheld:
        return (
            f"In one run, {result.rival.name} needed {samples:.2f} times as many"
            " samples. There is no winner, because that is outside the usual"
            f" {MIN_SAMPLE_RATIO} to {MAX_SAMPLE_RATIO}, and its learning rate was not"
            " searched."
        )
    speedup = result.speedup or 1.0
    text = f"In one run, {result.rival.name} needed {compare_samples(samples)} samples"
    if speedup >= 1:
        return f"{text}, and was {format_ratio(speedup)} times as fast."
    return f"{text}, and {ALL_REDUCE} was {format_ratio(1 / speedup)} times as fast."


def explain_throughput(result: Result) -> str:
    """Return where the side with the lower throughput spends its time, or ``""``."""
    ratio = result.throughput_ratio
    if not (result.rival and result.baseline and ratio):
        return ""
    if max(ratio, 1 / ratio) < verdict_reason.MIN_RATIO:
        return ""
    faster, slower = result.rival, result.baseline
    if ratio < 1:
        faster, slower = slower, faster
    cause = verdict_reason.find_costliest_category(faster, slower)
    if cause is None:
        return ""
    return f"{name_subject(slower, result)} {verdict_reason.for_answer(cause, slower)}."
