"""Mixing with the neighbors in a graph, and push-sum, as in D-PSGD and SGP."""
