"""Performance over time: the SQLite archive, regression detection and trends."""
