"""Analysis of the standard benchmark: from markers to predicted hours."""
