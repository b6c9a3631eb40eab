"""The user's parameters and gradients, and the algorithm's flat vectors."""
