"""HDF5 traces of trials: one shard per rank during a run, one merged file after it.

Each rank appends to its own HDF5 file, which a background thread flushes twice a
second, so killing a run loses at most the last half second. `merge` combines the shards
into one netCDF-4 compatible file with dimension scales and units. It can be opened with
h5py or with ``xarray.open_dataset(path, engine="h5netcdf")``.
"""

import json
import os
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import h5py
import msgspec
from numpy.typing import NDArray

from dsgd_bench.algorithms.facts import Bound
from dsgd_bench.config import identity
from dsgd_bench.errors import TraceError
from dsgd_bench.io import user_text
from dsgd_bench.io.escape import printable
from dsgd_bench.plugins.loader import is_pinned
from dsgd_bench.spec.strict import nearest
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace import checkpoint, legacy, safe_read, shapes
from dsgd_bench.trace.hdf5_info import hdf5_build
from dsgd_bench.trace.memory_shard import MemoryShardWriter, PackedRows
from dsgd_bench.trace.merging import merge, write_trace
from dsgd_bench.trace.reader import Trace, open_trace, read_fabric, read_provenance
from dsgd_bench.trace.shard import Shard, ShardWriter, TrialMetadata
from dsgd_bench.trace.time_to_target import TimeToTarget
from dsgd_bench.trace.variables import RENAMED_VARIABLES, SCHEMA, VARIABLES

if TYPE_CHECKING:
    import xarray

__all__ = [
    "SCHEMA",
    "VARIABLES",
    "MemoryShardWriter",
    "PackedRows",
    "Shard",
    "ShardWriter",
    "Trace",
    "TrialMetadata",
    "checkpoint",
    "hdf5_build",
    "merge",
    "open_trace",
    "read_fabric",
    "read_provenance",
    "write_trace",
]
