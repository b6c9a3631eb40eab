"""The timing engine: steady-state step times from timing-only simulations."""
