"""Helpers shared by several test files."""

KINDS = ("allreduce", "adpsgd")

FACTOR = 10.0
