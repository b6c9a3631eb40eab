"""The pilot that chooses a target, a learning rate and a budget for a new problem."""
