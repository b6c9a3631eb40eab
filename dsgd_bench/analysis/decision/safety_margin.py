"""The safety margin on the length of a user's training with a rival."""

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.spec.cell import JobSpec

LONG_MARGIN, SHORT_MARGIN = 1.2, 1.44
"""The factors on the samples that a rival needed in the race, for a long and a short
training. The race gives only their mean, and a short training tends to need more."""

LONG_RACES = 5
"""The least length of a long training, over plain DDP's steps to the race's target."""


def choose_margin(row: ConfigSummary, plain: ConfigSummary) -> float:
    """Return the advised length over the one that the race's samples suggest."""
    if row.trial.is_all_reduce or not row.trial.is_workload:
        return 1.0
    steps = (plain.trial.cell.job or JobSpec()).steps
    race_steps = plain.group.median(lambda run: run.target.steps) or 0
    return SHORT_MARGIN if 0 < steps < LONG_RACES * race_steps else LONG_MARGIN
