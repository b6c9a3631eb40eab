"""Released functions that have become methods; `moved_names` refers to them."""

from typing import Any


def note(outcome: Any, trial: Any, ended: Any, display: Any) -> None:
    """Call `StudyOutcome.record`, which replaces ``study.runner.note``."""
    outcome.record(trial, ended, display)
