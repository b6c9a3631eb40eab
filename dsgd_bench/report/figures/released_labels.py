"""The labels that programs find in the CSV files of a benchmark's figures.

They stay as released, whatever the figures call a condition or an accumulation.
"""

import re
from collections.abc import Callable, Iterable, Iterator

from dsgd_bench.analysis.standard.advice.rows import SLOW_RANK
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.standard.places import HEAVY_TAIL, ONE_SLOW_RANK, RANDOM_DELAYS
from dsgd_bench.report.tables.numbers import TIMES

PANEL = FieldHeading("panel")


def restore_labels(list_records: Callable[[], Iterable[Record]]) -> Iterator[Record]:
    """Yield a figure's records with the released labels."""
    for record in list_records():
        yield {
            heading: _restore(heading, value) if isinstance(value, str) else value
            for heading, value in record.items()
        }


def _restore(heading: FieldHeading, label: str) -> str:
    delays = HEAVY_TAIL
    if heading == PANEL:
        is_whole = label.startswith(RANDOM_DELAYS)
        delays = "heavy-tail stress test" if is_whole else "stress test"
    label = label.replace(RANDOM_DELAYS, delays).replace(ONE_SLOW_RANK, SLOW_RANK)
    return re.sub(r" with accumulation (\d+)", rf" {TIMES}\1", label)
