"""The resumable state of a training loop: per rank, gathered and sharded."""
