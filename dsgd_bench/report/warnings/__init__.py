"""Warnings about conditions that make the results of a study unreliable."""
