"""The simulated fabric: many ranks in one process, in discrete-event virtual time."""
