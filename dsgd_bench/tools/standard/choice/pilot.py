"""The choice of each row's strongest form in the standard benchmark.

The first undisturbed repeat of every form is its pilot, and the pilots run first. Under
each condition, the form with the fewest predicted hours runs the trials of its row, and
those of the other forms are omitted. If that form fails, the next best takes its place.
"""

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING

from dsgd_bench.analysis import run_cache
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.report_settings import ReportSettings, read_known
from dsgd_bench.config.standard.benchmark_forms import (
    FORMS,
    form_of,
    identify_choice,
    identify_job,
    is_pilot,
)
from dsgd_bench.errors import TraceError
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.io.trial_folder import TrialOutcome
from dsgd_bench.slowdowns.kinds import MODELED_SLOWDOWNS
from dsgd_bench.spec.benchmark import PILOT_CAUSE
from dsgd_bench.spec.trial import SlowdownSpec, Trial
from dsgd_bench.study.standard.failed_forms import FailedForms
from dsgd_bench.trace import benchmark_record, trials
from dsgd_bench.trace.trials import TrialLocator

if TYPE_CHECKING:
    from dsgd_bench.analysis.metrics.run_record import RunMetrics
    from dsgd_bench.tools.standard.hours.targets import Target

MIN_SWITCHING_GAIN = 1.05
"""Ratio of derived hours from which a slowdown gets another form than the pilot's."""

Candidate = tuple[int, int]
"""The position of a form in `FORMS`, and its ranks per worker."""


class Pilot:
    """`FormChoice` by the pilots of a study and of its results folder.

    Parameters
    ----------
    planned : sequence of Trial
        The trials of the study. A resubmitted job lacks those that have finished.
    failed : FailedForms, optional
        The forms that cannot win; by default those with any recorded failure.
    """

    def __init__(
        self,
        planned: Sequence[Trial],
        places: TrialLocator,
        failed: FailedForms | None = None,
    ) -> None:
        self._planned, self._places = planned, places
        self._failed = failed or FailedForms(planned, places, 0.0)
        self._hours: dict[tuple[str, SlowdownSpec], float] = {}

    def is_pending(self, trial: Trial) -> bool:
        folders = map(self._places.of, self._pilots_for(trial))
        return not all(each.is_settled or each.has_failed for each in folders)

    def is_weaker(self, trial: Trial) -> bool:
        return not self.is_pending(trial) and bool(self.explain_omission(trial))

    def explain_omission(self, trial: Trial) -> str:
        if not (pilots := self._pilots_for(trial)):
            return ""
        winner = self._choose(pilots, trial.slowdown)
        if winner is None or winner == _candidate(trial):
            return ""
        position, ranks = winner
        form = FORMS[position].per_node() if ranks > 1 else FORMS[position]
        return OmissionReason.create(PILOT_CAUSE, f"the stronger form is {form.name}")

    def _pilots_for(self, trial: Trial) -> list[Trial]:
        """Return the pilots that decide about a trial; none unless it has a rival."""
        if form_of(trial) is None or is_pilot(trial):
            return []
        pilots = self._by_choice.get(identify_choice(trial), [])
        takes_part = _candidate(trial) in map(_candidate, pilots)
        return pilots if takes_part and len(pilots) > 1 else []

    @cached_property
    def _by_choice(self) -> dict[str, list[Trial]]:
        folders = trials.find(self._places.study_folder)
        stored = (trials.read_trial(each) for each in folders if each.is_settled)
        pilots = {
            trial_id(trial): trial
            for trial in (*stored, *self._planned)
            if trial and is_pilot(trial)
        }
        by_choice = defaultdict(list)
        for trial in sorted(pilots.values(), key=_candidate):
            by_choice[identify_choice(trial)].append(trial)
        return by_choice

    def _choose(
        self, pilots: Sequence[Trial], slowdown: SlowdownSpec
    ) -> Candidate | None:
        """Return the form with the fewest hours, or else the first that has run."""
        finished = [
            trial
            for trial in pilots
            if self._places.of(trial).outcome == TrialOutcome.FINISHED
            and not self._failed.find_failure(trial)
        ]
        if not finished:
            return None
        usual = min(finished, key=lambda x: self._look_up_hours(x, SlowdownSpec()))
        hours = {_candidate(x): self._look_up_hours(x, slowdown) for x in finished}
        hours[_candidate(usual)] /= MIN_SWITCHING_GAIN
        return min(hours, key=hours.__getitem__)

    def _look_up_hours(self, pilot: Trial, slowdown: SlowdownSpec) -> float:
        if (key := (trial_id(pilot), slowdown)) not in self._hours:
            self._hours[key] = self._predict_hours(pilot, slowdown)
        return self._hours[key]

    def _predict_hours(self, pilot: Trial, slowdown: SlowdownSpec) -> float:
        # Only this choice needs the analysis, which ranks do not load otherwise.
        from dsgd_bench.analysis.aggregation import RunGroup
        from dsgd_bench.tools.standard.hours import derivation, prediction

        try:
            run = run_cache.read_digest(self._places.of(pilot).trace).metrics
        except TraceError:
            return math.inf
        group, target = RunGroup((run,)), self._find_target(pilot, run)
        if not prediction.predict_hours(group).hours:
            return math.inf
        curve = derivation.pass_through(derivation.fit_curve(group), [group])
        if slowdown.kind in MODELED_SLOWDOWNS:
            curve = replace(curve, slowdown=slowdown)
        return curve.predict(1, target).hours.value

    def _find_target(self, pilot: Trial, run: "RunMetrics") -> "Target":
        """Return the target with which a job began; the study's may have changed."""
        from dsgd_bench.analysis.standard import critical_batch
        from dsgd_bench.tools.standard.hours import prediction

        record = benchmark_record.read(self._places.study_folder)
        given = record.pilots.get(identify_job(pilot))
        if given is None:  # up to release 0.6.0, the samples did not affect the pilot
            settings: ReportSettings = {"benchmark.samples": None}
        else:
            settings = read_known(given)
        return prediction.find_target(critical_batch.with_settings(run, settings).trial)


def _candidate(trial: Trial) -> Candidate:
    form = form_of(trial)
    return FORMS.index(form) if form else -1, trial.ranks_per_worker
