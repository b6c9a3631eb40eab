"""Study execution: planning, launching, simulating, monitoring and resuming trials."""
