"""The stored choices of a pilot: ``pilot/HASH.json`` in the study's results folder."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct, structs

from dsgd_bench.compat import formats
from dsgd_bench.config.cells.protocols import Search
from dsgd_bench.errors import TraceError
from dsgd_bench.io import files
from dsgd_bench.spec.ranges import (
    FiniteFloat,
    LargePositiveInt,
    NonNegativeInt,
    PositiveFloat,
    SampleSize,
)
from dsgd_bench.spec.tuning import Family

FOLDER = "pilot"


class PilotRecord(Struct, frozen=True):
    """The choices of one pilot; None for a setting that the study states.

    Attributes
    ----------
    target_loss, lr, samples : float, float and int, or None
        ``measure.target.loss``, ``optimizer.lr`` and ``study.budget.samples``.
    searches : tuple of Search
        Settings of single rows, which take precedence; since format 2. The epochs of a
        row that missed the target equal its budget.
    warnings : tuple of str
        Doubts about the settings that the study states.
    target_steps : int
        All-reduce's planned steps to the target; 0 before format 3.
    sample, families : int or None, and dict
        As in `PilotSpec`; since format 3.
    """

    target_loss: FiniteFloat | None
    lr: PositiveFloat | None
    samples: LargePositiveInt | None
    warnings: tuple[str, ...] = ()
    dsgd_format: int = formats.PILOT_RECORD.version
    searches: tuple[Search, ...] = ()
    target_steps: NonNegativeInt = 0
    sample: SampleSize | None = None
    families: dict[str, Family] = {}

    def __post_init__(self) -> None:
        searches = [  # JSON has no infinity
            structs.replace(search, epochs=min(search.epochs, search.budget))
            for search in self.searches
        ]
        structs.force_setattr(self, "searches", tuple(searches))


class _Version(Struct):
    dsgd_format: int | None = None


def read(path: Path) -> PilotRecord | None:
    """Return a record, or None if there is none.

    Raises
    ------
    TraceError
        If it is damaged, or has a newer format.
    """
    try:
        content = files.read_bytes(path)
        version = msgspec.json.decode(content, type=_Version).dsgd_format
        formats.PILOT_RECORD.check(version, path, TraceError)
        return msgspec.json.decode(content, type=PilotRecord)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except (OSError, ValueError, RecursionError) as error:
        raise TraceError(
            f"{path} cannot be read ({error}): delete it to repeat the pilot"
        ) from None


def read_all(study_folder: Path) -> Iterator[PilotRecord]:
    """Yield the readable records of a study's results folder."""
    for path in sorted((study_folder / FOLDER).glob("*.json")):
        with suppress(TraceError):
            if record := read(path):
                yield record
