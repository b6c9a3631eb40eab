"""The trials of the commands that are running in a results folder, for ``status``."""

import shutil
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from dsgd_bench.batch.records import TRIALS_FILE
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io import files
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import lock
from dsgd_bench.trace import pending
from dsgd_bench.trace.trials import RUNNING


@contextmanager
def recorded(  # noqa: PLR0913
    study: Study,
    results: Path,
    *,
    is_part: bool = False,
    line: str = "",
    is_call: bool = False,
    is_round: bool = False,
    reservation: str = "",
) -> Iterator[None]:
    """Call `pending.record` for a study that runs in the block, and list its trials.

    The list has a lease, so that it ends with a command that is killed.
    """
    pending.record(
        study,
        results,
        is_part=is_part,
        line=line,
        is_call=is_call,
        is_round=is_round,
        reservation=reservation,
    )
    folder = results / study.name
    own = folder / RUNNING / uuid.uuid4().hex
    with pending.pruned(folder), ExitStack() as stack:
        stack.callback(_remove, own)
        # The command itself reports a folder that it cannot use.
        with suppress(OSError, TraceError):
            stack.enter_context(lock.lock_folder(own))
            files.write_text(own / TRIALS_FILE, "\n".join(map(trial_id, study.trials)))
        yield


def list_trials(folder: Path) -> set[str]:
    """Return the ids of the trials of the commands that run in a study's folder."""
    ids: set[str] = set()
    for path in (folder / RUNNING).glob(f"*/{TRIALS_FILE}"):
        if lock.is_leased(path.parent):
            with suppress(OSError):  # the command has just ended
                ids.update(files.read_text(path).split())
    return ids


def _remove(own: Path) -> None:
    """Remove a command's list, and those that killed commands have left."""
    shutil.rmtree(own, ignore_errors=True)
    for path in own.parent.glob(f"*/{TRIALS_FILE}"):
        if not lock.is_leased(path.parent):
            shutil.rmtree(path.parent, ignore_errors=True)
    with suppress(OSError):  # other commands are running
        own.parent.rmdir()
