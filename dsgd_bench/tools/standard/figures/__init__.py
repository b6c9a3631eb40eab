"""Figures of the predicted hours and speedups."""
