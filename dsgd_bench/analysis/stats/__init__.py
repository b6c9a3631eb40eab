"""Nonparametric statistics: confidence intervals, paired tests and alpha spending."""
