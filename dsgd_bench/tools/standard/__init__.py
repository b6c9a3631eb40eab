"""The advisor of the standard benchmark: predicted hours, advice, and their report.

The core calls it only through `study.standard.advisor` and `report.advisor`.
"""
