"""Hides matplotlib from processes that have the parent folder on their PYTHONPATH."""

raise ImportError("this test draws no figures")
