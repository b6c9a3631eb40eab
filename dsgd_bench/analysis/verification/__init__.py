"""Verification of a trace against the invariants of a valid trial."""
