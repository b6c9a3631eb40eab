"""The runner's calls to the advisor of the standard benchmark, `tools.standard`.

Each function imports it on first use, so that other studies do not load it.
"""

from collections.abc import Sequence
from typing import Protocol

from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.standard.failed_forms import FailedForms
from dsgd_bench.trace.trials import TrialLocator


class FormChoice(Protocol):
    """The choice of each row's strongest form, which its pilots decide."""

    def is_pending(self, trial: Trial) -> bool:
        """Return whether a trial must wait for a pilot that another process runs."""

    def is_weaker(self, trial: Trial) -> bool:
        """Return whether all pilots of a trial's row have ended, and another leads."""

    def explain_omission(self, trial: Trial) -> str:
        """Return the reason to omit a trial whose form has lost; empty otherwise."""


def choose_forms(
    planned: Sequence[Trial], places: TrialLocator, failed: FailedForms
) -> FormChoice:
    """Return the choice among the forms of `planned`, of which `failed` cannot win."""
    from dsgd_bench.tools.standard.choice.pilot import Pilot

    return Pilot(planned, places, failed)


def plan_confirmations(planned: Sequence[Trial], places: TrialLocator) -> list[Trial]:
    """Return the confirming trials that the jobs of `planned` still lack."""
    from dsgd_bench.tools.standard.choice import confirmation

    return confirmation.plan_confirmations(planned, places)
