"""Pauses: intervals in which a rank computes nothing, as in an outage."""

from math import ceil, inf

from dsgd_bench.slowdowns.kinds import SlowdownKind
from dsgd_bench.spec.schema import format_exact


class PauseSchedule(SlowdownKind):
    """Computation stops at `start` for `duration` seconds, and again every `period`.

    A gradient in progress continues afterwards. Communication is not paused.
    """

    display_name = "pauses{on_ranks}"
    settings = ("ranks", "start", "duration", "period", "mode")
    random = False
    longest = inf

    @property
    def slows(self) -> bool:
        """Whether any gradient is delayed."""
        return self.spec.duration > 0

    @property
    def missing(self) -> str:
        """``"duration"`` if that key is 0, else ``""``."""
        return "" if self.spec.duration else "duration"

    @property
    def amount(self) -> str:
        """The duration, formatted for tables."""
        return f"{format_exact(self.spec.duration)} s pause"

    @property
    def words(self) -> str:
        """The start and the period, formatted for tables."""
        start, period = map(format_exact, (self.spec.start, self.spec.period))
        return (
            f"every {period} s from {start} s" if self.spec.period else f"at {start} s"
        )

    def factor(self, u: float) -> float:
        """Return the mean factor of a long run."""
        del u
        period = self.spec.period
        return period / (period - self.spec.duration) if period else 1.0

    def longest_seconds(self, rank: int, work: float) -> float:
        """Return the duration of a gradient that begins with a pause."""
        if not work:
            return self.spec.duration
        return work * self.mean_factor(0.0, rank, self.spec.start, work)

    def mean_factor(self, u: float, rank: int, start: float, work: float) -> float:
        """Return the factor that adds the pauses which interrupt a gradient."""
        del u, rank
        duration, period = self.spec.duration, self.spec.period
        since = start - self.spec.start
        if since < 0:
            delay, until_next = 0.0, -since
        else:
            since = since % period if period else since
            delay = max(duration - since, 0.0)
            until_next = period - since - delay if period else work
        if work > until_next:
            pauses = ceil((work - until_next) / (period - duration)) if period else 1
            delay += pauses * duration
        return 1.0 + delay / work
