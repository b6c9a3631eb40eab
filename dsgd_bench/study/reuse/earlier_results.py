"""The results folder in which the steps of `adoption` look for a study's inputs."""

from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import msgspec

from dsgd_bench.errors import TraceError
from dsgd_bench.io import files, printing
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace.trials import read_trials


@dataclass(frozen=True)
class EarlierResults:
    """A study's results folder, whose records are updated only if `may_write` is true.

    A query only asks for trial ids: it prints nothing, and the data may be gone.
    """

    folder: Path
    may_write: bool = False
    is_query: bool = False

    @cached_property
    def trials(self) -> list[Trial]:
        """The trials that were started in the folder."""
        return read_trials(self.folder)

    def notify(self, message: str) -> None:
        """Tell the user how the results are reused."""
        if not self.is_query:
            printing.print_stderr(f"dsgd-bench: {message}")

    def read_hashes(self, name: str, subject: str) -> dict[str, str]:
        """Return the hashes that a record assumes for `subject`, if it exists."""
        path = self.folder / name
        try:
            return msgspec.json.decode(files.read_bytes(path), type=dict[str, str])
        except (FileNotFoundError, NotADirectoryError):
            return {}
        except (OSError, ValueError, RecursionError) as error:
            if problem := files.access_problem(error):
                raise TraceError(f"{path} cannot be read here: {problem}") from None
            raise TraceError(
                f"{path} cannot be read ({error}): remove it if {subject} have not "
                "changed, or use another --results folder"
            ) from None

    def write_hashes(self, name: str, hashes: dict[str, str]) -> None:
        """Write a record, unless the folder is not writable, which the run reports."""
        if self.may_write:
            with suppress(OSError):
                files.write_bytes(self.folder / name, msgspec.json.encode(hashes))
