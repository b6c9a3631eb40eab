"""Stacked runs: many trainings in one simulation, and the grid search over them."""
