"""Checks of results against the behavior that the papers describe."""
