"""The choice of an algorithm, its form and its accumulation from measured runs."""
