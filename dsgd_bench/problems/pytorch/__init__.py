"""The ``torch`` problem kind: an adapter that trains any PyTorch module."""
