"""Records of failed learning-rate searches, which the report turns into warnings."""

from pathlib import Path

from dsgd_bench.config.cells.protocols import Search
from dsgd_bench.study.pilot import record
from dsgd_bench.study.pilot.runs import PilotRuns
from dsgd_bench.trace.pilot_record import PilotRecord, SearchFailure


def store(path: Path, runs: PilotRuns, search: Search, reason: str) -> None:
    """Record the failure of the search whose result belongs in `path`."""
    target = runs.reference.measure.target_loss
    failure = SearchFailure(search.kind, search.ranks, target, reason)
    record.write(_locate(path), PilotRecord(None, None, None, failures=(failure,)))


def clear(path: Path) -> None:
    """Remove an earlier failure of the search whose result is in `path`."""
    _locate(path).unlink(missing_ok=True)


def _locate(path: Path) -> Path:
    # A file of its own leaves the search open, so that the next command repeats it.
    return path.with_stem(f"{path.stem}-failed")
