"""Communication and compute microbenchmarks of a machine: ``dsgd-bench probe``.

The probe times the fabric operations in the way that algorithms use them: on an
intra-node pair of ranks, on an inter-node pair, and on all ranks. The result is a
machine profile.
"""

import os
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING, Any, TypeAlias

from msgspec import structs

from dsgd_bench.bench.output import format_header
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.preflight import BUSY_SECONDS
from dsgd_bench.host import mpi_bugs, provenance
from dsgd_bench.probe import compute, contention, rma_progress, tables
from dsgd_bench.probe.operations import (
    COLLECTIVE_OPERATIONS,
    PAIR_OPERATIONS,
    UPDATE_OPERATIONS,
)
from dsgd_bench.probe.runner import Probe, choose_group_sizes
from dsgd_bench.probe.sampling import (
    BUDGET_SECONDS,
    MIN_SAMPLES,
    ProbeOptions,
    SampleSeries,
)
from dsgd_bench.spec.argument_types import GIB, format_exact_size
from dsgd_bench.spec.machine_profile import (
    ALLOCATED,
    FAR,
    MESSAGES,
    NEAR,
    PASSIVE,
    VERSION,
    Busy,
    GradientTime,
    Profile,
    Sharing,
)

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

__all__ = ["Probe", "ProbeOptions", "choose_group_sizes", "choose_pairs"]
