"""The parameters of a user's module that must not see a benchmark's markers.

A marker is almost zero. That is an ordinary value in a weight matrix, but not in a
temperature, a variance or a Cholesky factor. The module computes with the initial
values of such parameters. Their gradients are still computed, marked and exchanged.
"""

import torch

MIN_SIGN_SHARE = 0.25
"""Share of a weight matrix's elements that each sign has at least."""


def tolerates_markers(values: torch.Tensor) -> bool:
    """Return whether a parameter is a matrix of zeros, or of weights of both signs."""
    values = values.squeeze()
    if values.ndim < 2:
        return False
    positive = int((values > 0).count_nonzero())
    negative = int((values < 0).count_nonzero())
    if not (positive or negative):
        return True
    is_square = values.shape[-2] == values.shape[-1]
    if is_square and (values.diagonal(dim1=-2, dim2=-1) > 0).all():
        return False
    return min(positive, negative) >= MIN_SIGN_SHARE * int(values.numel())
