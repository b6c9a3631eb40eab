"""Rank processes: launching, supervising and stopping them."""
