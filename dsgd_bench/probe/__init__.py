"""Communication and compute microbenchmarks of a machine: ``dsgd-bench probe``.

The probe times the fabric operations in the way that algorithms use them: on an
intra-node pair of ranks, on an inter-node pair, and on all ranks. The result is a
machine profile.
"""
