"""Algorithms that quantize or sparsify their messages."""
