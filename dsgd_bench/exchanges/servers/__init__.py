"""Parameter servers and their clients, as in ASGD and OD-SGD."""
