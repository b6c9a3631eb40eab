"""Additions to a trial of the standard benchmark: markers, length and omission."""
