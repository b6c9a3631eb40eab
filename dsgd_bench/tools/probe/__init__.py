"""Communication and compute microbenchmarks of a machine: ``dsgd-bench probe``.

The probe times the fabric operations in the way that algorithms use them: on an
intra-node pair of ranks, on an inter-node pair, and on all ranks. The result is a
machine profile.

Nodes are identified by host name and shared memory, so under MPICH
``MPIR_CVAR_NUM_CLIQUES=2`` splits one computer into two. A simulated all-reduce takes
at least the time fitted for the same or the next smaller number of ranks, and longer if
its rounds would on the modeled links.
"""
