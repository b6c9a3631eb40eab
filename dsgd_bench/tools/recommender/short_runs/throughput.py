"""The throughput of trials, from timing runs that are stored for later calls."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct

from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import DsgdError, TraceError
from dsgd_bench.io import files
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import process_pool
from dsgd_bench.tools.recommender.timing import steady_state


class Timing(Struct, frozen=True):
    """The result of a timing run.

    Attributes
    ----------
    throughput : float
        Gradients per second of all workers together.
    shares : dict of str to float
        Fraction of the workers' time in each time category.
    sent_bytes : float
        Bytes that a worker sends per gradient.
    error : str
        The reason why the run failed; empty if it did not.
    """

    throughput: float = 0.0
    shares: dict[str, float] = {}
    sent_bytes: float = 0.0
    error: str = ""


def time_trials(trials: Sequence[Trial], folder: Path, jobs: int) -> list[Timing]:
    """Return the timing of each trial; `folder` keeps them for later calls.

    Raises
    ------
    TraceError
        If a result cannot be written.
    """
    paths = [folder / f"timing-{trial_id(trial)}.json" for trial in trials]
    timings = {}
    for index, path in enumerate(paths):
        with suppress(OSError, ValueError):
            timings[index] = msgspec.json.decode(files.read_bytes(path), type=Timing)
    missing = [index for index in range(len(trials)) if index not in timings]
    calls = [(trials[index],) for index in missing]
    for position, timing in process_pool.map_unordered(time_trial, calls, jobs):
        timings[missing[position]] = timing
        if timing.error:
            continue
        path = paths[missing[position]]
        try:
            files.write_text(path, msgspec.json.encode(timing).decode())
        except OSError as error:
            raise TraceError(
                f"cannot write {path} ({error.strerror}): free some space there, or "
                "choose another results folder"
            ) from None
    return [timings[index] for index in range(len(trials))]


def time_trial(trial: Trial) -> Timing:
    """Return the timing of a trial, or the reason why it has none."""
    try:
        state = steady_state.measure_trial(trial)
    except DsgdError as error:
        return Timing(error=str(error))
    except Exception as error:  # noqa: BLE001 (other algorithms do not depend on it)
        return Timing(error=loader.describe_exception(error))
    return Timing(trial.ranks / state.step_seconds, state.time_shares, state.sent_bytes)
