"""Metrics of a single run or configuration, computed from traces."""
