"""Seeding of the global random number generators that plug-ins may draw from.

These are the generators of `random`, `numpy.random` and, if it is loaded, PyTorch.
"""

import random
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import numpy as np


def seed_global_generators(*entropy: int) -> None:
    """Seed the global generators from non-negative integers, such as seed and rank."""
    python, numpy, pytorch = np.random.SeedSequence(entropy).generate_state(3).tolist()
    random.seed(python)
    np.random.seed(numpy)  # noqa: NPY002
    if torch := sys.modules.get("torch"):
        torch.default_generator.manual_seed(pytorch)


def generator_states() -> tuple[object, ...]:
    """Return the states of the global generators, PyTorch's last, for comparison."""
    _, key, *position = np.random.get_state()  # noqa: NPY002
    torch = sys.modules.get("torch")
    pytorch = torch.default_generator.get_state().numpy().tobytes() if torch else None
    return random.getstate(), np.asarray(key).tobytes(), position, pytorch


def save_generators() -> tuple[Any, ...]:
    """Return the states of the global generators, for `restore_generators`."""
    torch = sys.modules.get("torch")
    pytorch = torch.default_generator.get_state() if torch else None
    return random.getstate(), np.random.get_state(), pytorch  # noqa: NPY002


def restore_generators(states: tuple[Any, ...]) -> None:
    """Set the global generators to states that this or another process has saved."""
    python, numpy, pytorch = states
    random.setstate(python)
    np.random.set_state(numpy)  # noqa: NPY002
    if pytorch is not None:
        sys.modules["torch"].default_generator.set_state(pytorch)


@contextmanager
def seeded(*entropy: int) -> Iterator[None]:
    """Seed the global generators for a block, and restore their state afterwards."""
    states = save_generators()
    seed_global_generators(*entropy)
    try:
        yield
    finally:
        restore_generators(states)


@contextmanager
def preserve_own_generators(values: Iterable[Any]) -> Iterator[None]:
    """Restore the state of those of the `values` that are random number generators."""
    torch = sys.modules.get("torch")
    with ExitStack() as stack:
        for value in values:
            if isinstance(value, np.random.Generator):
                bits = value.bit_generator
                stack.callback(setattr, bits, "state", bits.state)
            elif isinstance(value, np.random.RandomState):
                stack.callback(value.set_state, value.get_state(legacy=False))
            elif type(value) is random.Random:  # SystemRandom has no state
                stack.callback(value.setstate, value.getstate())
            elif torch and isinstance(value, torch.Generator):
                stack.callback(value.set_state, value.get_state())
        yield
