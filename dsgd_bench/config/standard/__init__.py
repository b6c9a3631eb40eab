"""Configuration of the standard benchmark: its models, forms and targets."""
