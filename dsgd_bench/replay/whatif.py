"""What-if scenarios, and attribution of a run's time to stragglers and the network."""

from dataclasses import dataclass
from functools import cache
from pathlib import Path

from dsgd_bench.errors import ConfigError
from dsgd_bench.replay.permission import permit_plugins
from dsgd_bench.replay.record import (
    NOTEWORTHY,
    Change,
    Record,
    seconds_per_epoch,
)
from dsgd_bench.replay.scenes import fitted, replay
from dsgd_bench.spec.network import NetworkSpec

FREE = 1e6
"""Speedup factor at which the network's cost is negligible."""


@dataclass(frozen=True)
class Culprit:
    """The time attributed to one cause.

    Attributes
    ----------
    name : str
    seconds : float
        Seconds per epoch that are saved if only this cause is removed.
    """

    name: str
    seconds: float


@dataclass(frozen=True)
class Answers:
    """Results of all replays of a run; times are in seconds per epoch.

    Attributes
    ----------
    record : Record
        The original run.
    network : NetworkSpec
        The network on which it was replayed.
    replayed : float
        Time of the unchanged replay.
    scenes : dict of str to float
        Description of each what-if scenario -> its time.
    culprits : tuple of Culprit
        The time attributed to each cause, largest first.
    waited : list of float or None
        For each worker, the time that the others waited for it in the original run.
    """

    record: Record
    network: NetworkSpec
    replayed: float
    scenes: dict[str, float]
    culprits: tuple[Culprit, ...]
    waited: list[float | None]

    @property
    def error(self) -> float:
        """Relative error of the unchanged replay against the original run."""
        return self.replayed / self.record.epoch - 1


def ask(
    path: Path,
    *,
    network: NetworkSpec | None = None,
    without_slow: tuple[int, ...] = (),
    times: float | None = None,
    run_plugins: bool = False,
) -> Answers:
    """Replay a run unchanged, and then with one change at a time.

    Parameters
    ----------
    path : Path
        Trace of the run.
    network : NetworkSpec, optional
        Network to replay on; by default one is fitted to the trace.
    without_slow : tuple of int
        Workers whose slowdown is removed, all in the same scenario.
    times : float, optional
        Positive speedup factor of the network, applied in the same scenario as
        `without_slow`.
    run_plugins : bool
        Whether a plug-in algorithm or graph that is stored in the trace may be run.

    Raises
    ------
    TraceError
        If the trace lacks what a replay needs.
    ConfigError
        If a rank is not a worker, `times` is not between 0 and `FREE`, or the replay
        needs a plug-in that may not be run.
    """
    if times is not None and not 0 < times < FREE:
        raise ConfigError(
            f"--faster-network is {times:g} but must be above 0 and below {FREE:g}"
        )
    record = Record(path)
    for rank in without_slow:
        if rank >= record.workers:
            raise ConfigError(
                f"--without-slow names rank {rank}, which is not a worker in {path}: "
                f"choose from 0 to {record.workers - 1}"
            )
    permit_plugins(record.trace, run_plugins=run_plugins)
    network = network or fitted(record)

    @cache
    def took(change: Change) -> float:
        return seconds_per_epoch(replay(record, network, change))

    base = took(Change())
    asked = Change(frozenset(without_slow), times or 1.0)
    changes = {_words(asked): asked} if asked != Change() else {}
    changes["no slowdown"] = Change(frozenset(range(record.workers)))
    changes["network free"] = Change(network=FREE)
    scenes = {words: took(change) for words, change in changes.items()}
    culprits = [
        Culprit(name, base - took(change)) for name, change in _suspects(record)
    ]
    culprits.sort(key=lambda culprit: -culprit.seconds)
    waited = [record.waited_for(worker) for worker in range(record.workers)]
    return Answers(record, network, base, scenes, tuple(culprits), waited)


def _words(change: Change) -> str:
    """Return a description of the scenario that the user requested."""
    words = []
    if change.fast:
        ranks = ", ".join(map(str, sorted(change.fast)))
        words.append(f"rank{'s' * (len(change.fast) > 1)} {ranks} not slow")
    if change.network != 1.0:
        words.append(f"network {change.network:g}x faster")
    return ", ".join(words)


def _suspects(record: Record) -> list[tuple[str, Change]]:
    """Return each possible cause of lost time, with the change that removes it."""
    slow = [
        (f"rank {worker}, {ratio:.3g}x slower", Change(frozenset({worker})))
        for worker, ratio in enumerate(record.slowness)
        if ratio > NOTEWORTHY
    ]
    links = record.trace.trial.slowdown.links
    if links.label:
        slow.append((f"slow {links.label}", Change(links=False)))
    return [
        *slow,
        ("network", Change(network=FREE)),
        ("jitter of gradient times", Change(steady=True)),
        ("update, snapshot, other", Change(work=False)),
    ]
