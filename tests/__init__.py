"""Tests of dsgd_bench; docs/developers/testing.md explains the layout."""
