"""HDF5 traces of trials: one shard per rank during a run, one merged file after it.

Each rank appends to its own HDF5 file, which a background thread flushes twice a
second, so killing a run loses at most the last half second. `merge` combines the shards
into one netCDF-4 compatible file with dimension scales and units. It can be opened with
h5py or with ``xarray.open_dataset(path, engine="h5netcdf")``.
"""

from dsgd_bench.trace import checkpoint
from dsgd_bench.trace.hdf5_info import hdf5_build
from dsgd_bench.trace.memory_shard import MemoryShardWriter, PackedRows
from dsgd_bench.trace.merging import merge, write_trace
from dsgd_bench.trace.reader import Trace, open_trace, read_fabric, read_provenance
from dsgd_bench.trace.shard import Shard, ShardWriter, TrialMetadata
from dsgd_bench.trace.variables import SCHEMA, VARIABLES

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
