"""The settings and the result of one run of the script."""

from typing import NamedTuple


class Task(NamedTuple):
    """A run with the pasted `code`, a peak learning rate and a weight decay."""

    name: str
    code: str
    rate: float
    decay: float
    steps: int
    seed: int


class Run(NamedTuple):
    """The duration of a whole schedule, and the validation loss at its end."""

    name: str
    rate: float
    steps: int
    seed: int
    seconds: float
    loss: float
