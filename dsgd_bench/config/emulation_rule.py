"""The emulation rule: the version of the way MPI ranks emulate gradients and links.

Under rule 1, emulated gradients held back their buckets. Software links charged a
pairwise average twice, and did not queue the RMA transfers of different origins. The
rule is not part of a trial's id. Every run on MPI stores it in its provenance.
"""

from collections.abc import Mapping
from typing import Any

from dsgd_bench.algorithms.base import Algorithm

KEY, CURRENT = "emulation_rule", 2

UNCHANGED_TRAFFIC = ("all-reduce", "neighbors", "ring")
"""The traffic patterns that software links delay alike under both rules."""


def affects(settings: Mapping[str, Any], facts: Algorithm | None) -> bool:
    """Return whether the rule changes the times of a trial with these flat settings."""
    if settings.get("ranks") == 1 or (facts and facts.control):
        return False
    has_buckets = any(
        settings.get(f"algorithm.{key}") for key in ("buckets", "bucket_bytes")
    )
    is_padded = settings.get("compute.mode", "measured") != "measured"
    has_slow_links = any(
        settings.get(f"slowdown.links.{key}") for key in ("bandwidth", "seconds")
    )
    has_unchanged_traffic = facts is not None and facts.traffic in UNCHANGED_TRAFFIC
    return (has_buckets and is_padded) or (has_slow_links and not has_unchanged_traffic)
