"""Host introspection (hardware, limits, environment) and cleanup after MPI jobs."""
