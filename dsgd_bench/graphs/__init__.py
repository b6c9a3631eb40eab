"""Communication graphs (topologies), their mixing matrices and their spectral gaps.

Every graph either handles one, two and three ranks correctly or rejects them. There are
no self-loops or duplicate neighbors, which are common bugs in published
implementations. A single rank has no neighbors in any graph.
"""

from dsgd_bench.graphs.base import Graph
from dsgd_bench.graphs.registry import EXAMPLES, GRAPHS, make, usage

__all__ = ["EXAMPLES", "GRAPHS", "Graph", "make", "usage"]
