"""A progress display that loads the report's libraries while a trial is evaluated."""

from dsgd_bench.host.garbage import collection_paused
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.countdown import Countdown
from dsgd_bench.study.outcomes import StudyDisplay


class PreloadingDisplay:
    """A `StudyDisplay` that also prepares the report, at the first evaluation.

    The launching process is idle then, and nothing is being timed: the trial's clock
    has stopped, and the next trial starts only after the call has returned.
    """

    def __init__(self, display: StudyDisplay) -> None:
        self._display, self._has_loaded = display, False

    def expecting(self, countdown: Countdown, /) -> None:
        """Announce a round of trials."""
        self._display.expecting(countdown)

    def starting(self, trial: Trial, number: int, total: int, /) -> None:
        """Announce the next trial."""
        self._display.starting(trial, number, total)

    def evaluating(self, done: int, total: int, /) -> None:
        """Show the progress of the evaluation, and load the libraries once."""
        self._display.evaluating(done, total)
        if not self._has_loaded:
            self._has_loaded = True
            with collection_paused():
                from dsgd_bench.report import preloading

                preloading.preload()

    def ended(self, trial: Trial, outcome: str, /) -> None:
        """Show the outcome of the trial."""
        self._display.ended(trial, outcome)
