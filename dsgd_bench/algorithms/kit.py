"""Public API for algorithm plug-ins, available from a single import.

    from dsgd_bench.algorithms.kit import Facts, GraphName, algorithm, create_mixer

It re-exports the metadata types (`algorithm`, `Facts` and their helpers), the
communication building blocks (such as `create_mixer` and `SynchronousParameterServer`),
and the types of settings (such as `PositiveInt` and `Fraction`). Built-in algorithms
import each name from its defining module instead, so that a rank loads only the modules
it needs.

These built-in algorithms show the building blocks of each pattern of communication:

- Every worker waits for all others: ``allreduce.py`` and ``local_steps/localsgd.py``
  use ``fabric.average``.
- Compressed or deferred all-reduce: ``compressed/allreduce_compressed.py``,
  ``compressed/powersgd.py`` and ``local_steps/diloco.py`` use `CompressedAllReduce`,
  `LowRankAllReduce` and `DeferredAllReduce`.
- Every worker waits for its neighbors: ``gossip/dpsgd_atc.py``, ``compressed/choco.py``
  and ``sgp.py`` use `create_mixer`, `CompressedGossip` and `push_sum`.
- Pairwise averaging over one-sided RMA: ``adpsgd.py`` uses `Replicas`.
- Sending without waiting: ``gossip/swift.py`` and ``dasgd.py`` use `LatestMailbox` and
  `SumReplicas`.
- Messages with a bounded delay: ``osgp.py`` uses `OverlappedPushSum` and `Inbox`.
- Parameter servers: ``servers/asgd.py``, ``servers/ssgd.py`` and
  ``servers/ssgd_backup.py`` use `ParameterServer`, `SynchronousParameterServer` and
  `GatedParameterServer`.
"""

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.buffers import (
    gradient_buffer,
    is_memory_scarce,
    model_fragments,
    outer_gradient,
    outer_state,
)
from dsgd_bench.algorithms.facts import (
    Bound,
    BoundInputs,
    Facts,
    Form,
    PaperTimes,
    Setup,
    dissemination_time,
    one_per_period,
    period,
    to_neighbors,
)
from dsgd_bench.algorithms.own_update import optimizer_use, own_update
from dsgd_bench.algorithms.partners import PartnerChoice, choose_partners
from dsgd_bench.algorithms.synchronous_server import create_server, server_vectors
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.codecs import (
    SPARSE_CODECS,
    CodecName,
    codec_settings,
    compressed_fraction,
)
from dsgd_bench.exchanges.collective.compressed_allreduce import CompressedAllReduce
from dsgd_bench.exchanges.collective.compressed_buckets import compressed_buckets
from dsgd_bench.exchanges.collective.deferred_allreduce import DeferredAllReduce
from dsgd_bench.exchanges.collective.fragments import (
    fragment_all_reduce,
    fragment_schedule,
)
from dsgd_bench.exchanges.collective.low_rank_allreduce import (
    LowRankAllReduce,
    LowRankFactors,
)
from dsgd_bench.exchanges.collective.low_rank_buckets import low_rank_buckets
from dsgd_bench.exchanges.fused_update import create_fused_update
from dsgd_bench.exchanges.gossip.compressed_gossip import CompressedGossip
from dsgd_bench.exchanges.gossip.inbox import Inbox
from dsgd_bench.exchanges.gossip.latest_mailbox import LatestMailbox
from dsgd_bench.exchanges.gossip.mixer import create_mixer
from dsgd_bench.exchanges.gossip.overlapped_push_sum import OverlappedPushSum
from dsgd_bench.exchanges.gossip.push_sum import count_buffers, push_sum
from dsgd_bench.exchanges.gossip.scheduled_push_sum import (
    ScheduledPushSum,
    count_osgp_buffers,
)
from dsgd_bench.exchanges.pairwise.replicas import Replicas
from dsgd_bench.exchanges.pairwise.staged_replicas import create_replicas
from dsgd_bench.exchanges.servers.gated_server import GatedParameterServer
from dsgd_bench.exchanges.servers.gradient_table import GradientTable
from dsgd_bench.exchanges.servers.minibatch import MinibatchAccumulator
from dsgd_bench.exchanges.servers.parameter_server import (
    ParameterServer,
    SynchronousParameterServer,
)
from dsgd_bench.exchanges.servers.restarting_server import RestartingParameterServer
from dsgd_bench.exchanges.sixteen_bit.model_average import model_average
from dsgd_bench.exchanges.sums.running_sums import RunningSums, suits_running_sums
from dsgd_bench.exchanges.sums.sum_replicas import SumReplicas, create_sum_replicas
from dsgd_bench.spec.ranges import (
    ChunkCount,
    Fraction,
    FractionBelowOne,
    GraphName,
    NonNegativeFloat,
    NonNegativeInt,
    PositiveFloat,
    PositiveInt,
    ServerCount,
    SmallPositiveInt,
)
from dsgd_bench.spec.search_space import Linear, Log, Momentum, SearchSpace

__all__ = [
    "SPARSE_CODECS",
    "Array",
    "Bound",
    "BoundInputs",
    "ChunkCount",
    "CodecName",
    "CompressedAllReduce",
    "CompressedGossip",
    "DeferredAllReduce",
    "Facts",
    "Form",
    "Fraction",
    "FractionBelowOne",
    "GatedParameterServer",
    "GradientTable",
    "GraphName",
    "Inbox",
    "LatestMailbox",
    "Linear",
    "Log",
    "LowRankAllReduce",
    "LowRankFactors",
    "MinibatchAccumulator",
    "Momentum",
    "NonNegativeFloat",
    "NonNegativeInt",
    "OverlappedPushSum",
    "PaperTimes",
    "ParameterServer",
    "PartnerChoice",
    "PositiveFloat",
    "PositiveInt",
    "Replicas",
    "RestartingParameterServer",
    "RunningSums",
    "ScheduledPushSum",
    "SearchSpace",
    "ServerCount",
    "Setup",
    "SmallPositiveInt",
    "Steps",
    "SumReplicas",
    "SynchronousParameterServer",
    "Worker",
    "algorithm",
    "bounds",
    "choose_partners",
    "codec_settings",
    "compressed_buckets",
    "compressed_fraction",
    "count_buffers",
    "count_osgp_buffers",
    "create_fused_update",
    "create_mixer",
    "create_replicas",
    "create_server",
    "create_sum_replicas",
    "dissemination_time",
    "fragment_all_reduce",
    "fragment_schedule",
    "gradient_buffer",
    "is_memory_scarce",
    "low_rank_buckets",
    "model_average",
    "model_fragments",
    "one_per_period",
    "optimizer_use",
    "outer_gradient",
    "outer_state",
    "own_update",
    "period",
    "push_sum",
    "server_vectors",
    "suits_running_sums",
    "to_neighbors",
]
