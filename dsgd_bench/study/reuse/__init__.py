"""Recognition of stored results that a study can reuse."""
