"""Values in the bundles of earlier versions that this version reports differently.

Such a mismatch does not mean that the bundle was edited. The values of single runs are
never among them.
"""

import re
from collections.abc import Sequence

from dsgd_bench.report.study import Study

SKIPPED = "statistics of legacy times to target, whose method has changed"

_RULE = re.compile(r", rule \d+")
_SINGLE_RUN = re.compile(r"\.each\[\d+\]")
_SIGNIFICANCE = re.compile(r"\b(told|more_repeats)\b")
_WITH_MISSES = re.compile(
    r"time_to_target|time to target|epochs_to_target|to target|against_reference|energy"
)


def is_respelled(stored: object, value: object) -> bool:
    """Return whether two values differ only in how this version writes them.

    The label of an algorithm names its rule once that is not the current one, and JSON
    has null for a number that is not finite.
    """
    if value is None:
        return str(stored) in ("inf", "-inf", "nan")
    return isinstance(value, str) and _RULE.sub("", value) == _RULE.sub("", str(stored))


def is_recomputed(place: str, studies: Sequence[Study]) -> bool:
    """Return whether a statistic over legacy runs has another method in this version.

    Significance accounts for the resolution of the times, and a missed target counts
    as infinite in medians and ratios.
    """
    legacy = [row for study in studies for row in study.rows if row.target.legacy]
    if not legacy or _SINGLE_RUN.search(place):
        return False
    if _SIGNIFICANCE.search(place):
        return True
    return bool(_WITH_MISSES.search(place)) and not all(row.reached for row in legacy)
