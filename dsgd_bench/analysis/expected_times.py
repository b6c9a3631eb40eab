"""The time to target that a configuration needs on average over seeds.

It is the measured time per sample, times the samples to the target. One seed says
little about the samples, so they are pooled with those of other runs, such as a search.
"""

from collections.abc import Mapping, Sequence
from math import exp, inf, log
from statistics import fmean
from typing import NamedTuple

from dsgd_bench.analysis.aggregation import censored_time_to_target
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.winners import median_seconds


class ExpectedSamples(NamedTuple):
    """The usual `epochs` to the target on a number of `seeds` outside the study."""

    epochs: float
    seeds: int


def choose_best_on_average(
    forms: Sequence[ConfigSummary], expected: Mapping[str, ExpectedSamples]
) -> ConfigSummary:
    """Return the form with the least expected time; of equal ones, the first.

    `expected` is keyed by `TrialInfo.config_id`. A lucky seed speeds up all forms, so
    it counts only if it has every form that reached the target, and equally for each.
    """
    timed = [form for form in forms if median_seconds(form) < inf]
    known = [expected.get(form.trial.config_id) for form in timed]
    if not (known and all(known)):
        return min(forms, key=estimate_seconds)
    seeds = min(samples.seeds for samples in known if samples)

    def pool(form: ConfigSummary) -> float:
        samples = expected[form.trial.config_id]
        return estimate_seconds(form, samples._replace(seeds=seeds))

    return min(timed, key=pool)


def estimate_seconds(
    config: ConfigSummary, expected: ExpectedSamples | None = None
) -> float:
    """Return the geometric mean over the shared seeds, and any `expected` ones."""
    median, runs = median_seconds(config), config.compared.runs
    if not (config.trial.target and 0.0 < median < inf):
        return median
    # A run that missed the target counts up to the end of its budget.
    times = [time.seconds for time in map(censored_time_to_target, runs) if time]
    logs = [log(seconds) for seconds in times if seconds > 0.0]
    seconds_per_epoch = [
        run.target.seconds / run.target.epochs
        for run in runs
        if run.target.seconds and run.target.epochs
    ]
    if expected and seconds_per_epoch:
        predicted = log(expected.epochs) + fmean(map(log, seconds_per_epoch))
        logs += [predicted] * expected.seeds
    return exp(fmean(logs))
