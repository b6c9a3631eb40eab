"""Released functions that have become methods; see ``moved_names.json``."""

from typing import Any


def note(outcome: Any, trial: Any, ended: Any, display: Any) -> None:
    """Call `StudyOutcome.record`, which replaces ``study.runner.note``."""
    outcome.record(trial, ended, display)
