"""Overlap of the gradient's averaging with the user's backward pass."""
