"""Statistical efficiency: the samples that an algorithm needs for a validation loss."""
