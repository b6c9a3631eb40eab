"""Pairwise model averaging through RMA windows, as in AD-PSGD."""
