"""Model snapshots and their evaluation, which give a trial's time to target."""
