"""Lets the submitting command find CuPy, which the ranks emulate."""
