"""The omissions of earlier jobs that a job decides anew, because machines change.

One trial of each omitted form checks the memory and the links again. If it is omitted
again, the other omissions of its form stand.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import cached_property

from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.benchmark import PILOT_CAUSE
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.results_folder import modification_time
from dsgd_bench.study.standard.advisor import FormChoice
from dsgd_bench.study.standard.failed_forms import identify_form
from dsgd_bench.trace.trials import TrialLocator


def is_dropped(folder: TrialFolder) -> bool:
    """Return whether a trial was omitted because its form has lost the pilot."""
    return folder.omission.cause == PILOT_CAUSE


def did_not_fit(trial: Trial, folder: TrialFolder) -> bool:
    """Return whether a trial was omitted for the memory, links or layout of its job."""
    return trial.network is None and bool(folder.omission) and not is_dropped(folder)


class StaleOmissions:
    """The omissions among `planned` trials from before `began` (file system time)."""

    def __init__(
        self,
        planned: Sequence[Trial],
        places: TrialLocator,
        began: float,
        pilot: FormChoice | None,
    ) -> None:
        self._planned, self._places = planned, places
        self._began, self._pilot = began, pilot

    def __contains__(self, trial: Trial) -> bool:
        if not trial.may_be_omitted or trial.network is not None:
            return False
        folder = self._places.of(trial)
        omitted_at = modification_time(folder.omitted)
        if not 0 < omitted_at < self._began or folder.ready.exists():
            return False
        siblings = self._forms.get(identify_form(trial), [])
        if is_dropped(folder):  # the form may have lost only because it did not fit
            has_run = any(modification_time(x.ready) > omitted_at for _, x in siblings)
            return has_run and bool(self._pilot and not self._pilot.is_weaker(trial))
        return not any(
            did_not_fit(sibling, place)
            and modification_time(place.omitted) >= self._began
            for sibling, place in siblings
            if trial.repeat or not sibling.repeat  # a first repeat may be slower
        )

    @cached_property
    def _forms(self) -> dict[str, list[tuple[Trial, TrialFolder]]]:
        forms = defaultdict(list)
        for trial in self._planned:
            forms[identify_form(trial)].append((trial, self._places.of(trial)))
        return forms
