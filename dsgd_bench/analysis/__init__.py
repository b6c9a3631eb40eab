"""Trace analysis: run metrics, confidence intervals and comparisons; no MPI or HDF5."""
