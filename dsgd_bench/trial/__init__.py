"""Execution of one trial on one rank: warm-up, training, evaluation and saving."""
