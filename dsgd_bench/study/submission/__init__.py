"""Submission of a study to a batch system, and the status of its jobs."""
