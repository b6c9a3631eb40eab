"""Machine-readable output: CSV, JSON, FOM lines, MLPerf logs, timelines and bundles."""
