"""Microbenchmarks of the framework against raw MPI, hardware limits and PyTorch.

The output follows the OSU micro-benchmarks: header lines that start with ``#`` describe
the setup, followed by tables, one line ``FOM name value unit`` per figure of merit, and
the command line. The compared variants are interleaved in random order, because machine
speed drifts over minutes. Results are medians, and ratios have confidence intervals.
"""
