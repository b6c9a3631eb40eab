"""Algorithms that take several local steps between exchanges."""
