"""Comparison of the results of the standard benchmark between machines or dates."""
