"""The MPI fabric: RMA windows, messages and helper threads on real hardware."""
