"""The answer of the standard benchmark: throughput by algorithm, condition and size."""
