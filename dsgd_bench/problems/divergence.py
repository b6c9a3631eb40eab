"""Recognition of exceptions that a diverged model causes in the user's code.

Libraries such as ``torch.distributions`` and ``math`` raise where NumPy returns NaN.
Such a trial has diverged, which is a valid result, rather than crashed.
"""

import re
from collections.abc import Callable

from dsgd_bench.errors import DsgdError

NUMERICAL_MESSAGE = re.compile(
    r"\b(nans?|infs?|infinit[ey]|finite|singular|domain error)\b"
    r"|positive.definite|between 0 and 1|invalid values",
    re.IGNORECASE,
)
"""Words by which libraries reject a number."""


def is_divergence(
    error: Exception, *, is_finite: bool, at_start: Callable[[], object]
) -> bool:
    """Return whether an exception means that the model has diverged.

    Parameters
    ----------
    error : Exception
        Raised by the user's code, or a `DsgdError` that such an exception caused.
    is_finite : bool
        Whether all parameters of the model are finite. If so, the exception must be
        about a number, and must not occur at the initial model.
    at_start : callable
        Repeats the failed computation with the initial model.
    """
    cause = error.__cause__ if isinstance(error, DsgdError) else error
    if cause is None or isinstance(cause, MemoryError | OSError):
        return False
    if not is_finite:
        return True
    is_arithmetic = isinstance(cause, OverflowError | FloatingPointError)
    if not (is_arithmetic or NUMERICAL_MESSAGE.search(str(cause))):
        return False
    try:
        at_start()
    except Exception:  # noqa: BLE001 (the caller raises the first one)
        return False
    return True
