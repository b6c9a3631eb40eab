"""Delivery of gradient sums to all other workers, as in DASGD."""
