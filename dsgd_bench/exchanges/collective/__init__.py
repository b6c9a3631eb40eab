"""Exchanges built on all-reduce: bucketed, pipelined, deferred and compressed."""
