"""Algorithms with a parameter server, synchronous and asynchronous."""
