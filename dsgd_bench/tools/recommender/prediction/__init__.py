"""Prediction of a long run: the search for the fastest plan, and its script."""
