"""Estimates of the duration of trials, and the forecast of a plan."""
