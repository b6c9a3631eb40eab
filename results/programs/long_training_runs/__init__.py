"""The model and the training script of `long_training`."""
