"""The recommender's access to simulated studies: their summaries and failures."""

from collections.abc import Callable
from typing import TypeAlias

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.api.results import Results
from dsgd_bench.config import naming
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.outcomes import StudyOutcome

Simulator: TypeAlias = Callable[[Study], StudyOutcome]
"""Function that simulates the unfinished trials of a study."""


def failure_messages(outcome: StudyOutcome) -> tuple[str, ...]:
    """Return one message per failed trial, with the reason."""
    return tuple(
        f"{naming.label(trial.algorithm)} failed: {reason}"
        for trial, reason in outcome.failed
    )


def summaries_of(results: Results) -> tuple[ConfigSummary, ...]:
    """Return the summary of each algorithm in the results of one study."""
    return results.report.studies[0].configs
