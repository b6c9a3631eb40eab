"""Analysis of the standard benchmark's measurements; `tools.standard` predicts."""
