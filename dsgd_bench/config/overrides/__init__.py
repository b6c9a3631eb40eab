"""The effect of command-line overrides on a study's other settings."""
