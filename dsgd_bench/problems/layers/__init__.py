"""Neural network layers with preallocated buffers, for the host and for GPUs."""

from dsgd_bench.problems.layers.convolution import Convolution
from dsgd_bench.problems.layers.dense import Dense
from dsgd_bench.problems.layers.maps import Maps, Room, Shape
from dsgd_bench.problems.layers.network import Builder, Network, Unit
from dsgd_bench.problems.layers.normalization import Normalization, Shortcut
from dsgd_bench.problems.layers.pooling import (
    Flattening,
    GlobalAverage,
    PooledConvolution,
)
from dsgd_bench.problems.layers.strided import StridedConvolution
from dsgd_bench.problems.layers.thread_pool import Team, team

__all__ = [
    "Builder",
    "Convolution",
    "Dense",
    "Flattening",
    "GlobalAverage",
    "Maps",
    "Network",
    "Normalization",
    "PooledConvolution",
    "Room",
    "Shape",
    "Shortcut",
    "StridedConvolution",
    "Team",
    "Unit",
    "team",
]
