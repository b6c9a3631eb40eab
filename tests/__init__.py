"""Tests of dsgd_bench; docs/tests.md explains the layout."""
