"""Scheduling of the standard benchmark: the pilot and the confirming trials."""
