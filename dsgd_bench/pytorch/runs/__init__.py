"""One rank's run inside a ``with`` block, for each layout of the workers."""
