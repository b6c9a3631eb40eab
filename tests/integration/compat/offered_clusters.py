"""Record the file in which an offer describes its cluster.

python offered_clusters.py cluster-N
"""

import sys
import tomllib
from pathlib import Path

from dsgd_bench.config.overrides import offered_cluster
from tests.integration.compat import record_data
from tests.support.runs.offer_timings import build_timing

FILE = Path("job.cluster.toml")


def record_cluster():
    """Write the file of an imagined job that has every key; return these keys."""
    from dsgd_bench.pytorch.offer.verdict import Verdict

    timing = build_timing("aabb", 0.3, [0.1, 0.2, 0.1, 0.1], noise=0.2, device="cuda")
    offered_cluster.store(FILE, Verdict(timing).describe_cluster(4, 1, 7))
    return set(offered_cluster.flatten(tomllib.loads(FILE.read_text())))


if __name__ == "__main__":
    record_cluster()
    record_data.pack(sys.argv[1])
