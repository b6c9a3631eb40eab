"""The cells of a sweep: their conditions, forms, and the source of each setting."""
