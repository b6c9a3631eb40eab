"""Checks of a trial's settings, before anything runs."""
