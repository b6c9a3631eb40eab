"""Hyperparameter tuning: an equal search for every algorithm under every condition."""
