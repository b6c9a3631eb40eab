"""Public API for algorithm plug-ins, available from a single import.

    from dsgd_bench.algorithms.kit import Facts, GraphName, algorithm, mixing

It re-exports the metadata types (`algorithm`, `Facts` and their helpers), the
communication building blocks (such as `mixing` and `SynchronousCenter`), and the types
of settings (such as `Count` and `Share`). Built-in algorithms import each name from its
defining module instead, so that a rank loads only the modules it needs.
"""

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import (
    Bound,
    Case,
    Facts,
    PaperTimes,
    Setup,
    dissemination_time,
    one_per_period,
    period,
    to_neighbors,
)
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.codecs import CodecName, share_of_bytes
from dsgd_bench.exchanges.coded_gossip import CodedGossip
from dsgd_bench.exchanges.coded_mean import CodedMean
from dsgd_bench.exchanges.gradient_table import GradientTable
from dsgd_bench.exchanges.holding_center import HoldingCenter
from dsgd_bench.exchanges.inbox import Inbox
from dsgd_bench.exchanges.late_means import LateMeans
from dsgd_bench.exchanges.low_rank_mean import LowRankMean
from dsgd_bench.exchanges.minibatch import Minibatch
from dsgd_bench.exchanges.mixer import mixing
from dsgd_bench.exchanges.newest import Newest
from dsgd_bench.exchanges.overlapped_push import OverlappedPush
from dsgd_bench.exchanges.parameter_server import Center, SynchronousCenter
from dsgd_bench.exchanges.push_sum import pushing
from dsgd_bench.exchanges.replicas import Replicas
from dsgd_bench.exchanges.restarting_center import RestartingCenter
from dsgd_bench.exchanges.sum_replicas import SumReplicas
from dsgd_bench.spec.ranges import (
    Count,
    Few,
    GraphName,
    Index,
    NotNegative,
    Positive,
    Servers,
    Share,
    ShareBelowOne,
)

__all__ = [
    "Array",
    "Bound",
    "Case",
    "Center",
    "CodecName",
    "CodedGossip",
    "CodedMean",
    "Count",
    "Facts",
    "Few",
    "GradientTable",
    "GraphName",
    "HoldingCenter",
    "Inbox",
    "Index",
    "LateMeans",
    "LowRankMean",
    "Minibatch",
    "Newest",
    "NotNegative",
    "OverlappedPush",
    "PaperTimes",
    "Positive",
    "Replicas",
    "RestartingCenter",
    "Servers",
    "Setup",
    "Share",
    "ShareBelowOne",
    "Steps",
    "SumReplicas",
    "SynchronousCenter",
    "Worker",
    "algorithm",
    "bounds",
    "dissemination_time",
    "mixing",
    "one_per_period",
    "period",
    "pushing",
    "share_of_bytes",
    "to_neighbors",
]
