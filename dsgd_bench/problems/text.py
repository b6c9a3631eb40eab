"""Text to learn from: the documentation that comes with Python, or a file."""

from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.problems.data import Data

LIMIT = 2**30
"""Bytes of the largest text that is read, which every rank holds whole."""

CHAPTERS = 10
"""Equal parts of the training text, the classes by which shards are uneven."""

HELD = 20
"""The last of so many parts of a text is held out, one excerpt at least."""


def load(file: str, length: int) -> Data:
    """Return a text in excerpts: bytes, and for each of them the one that follows.

    A byte is a symbol, numbered in the order of those that the text has; so there are
    256 classes at most, whatever the alphabet. Excerpts follow each other without gaps.

    Parameters
    ----------
    file : str
        A text in UTF-8, which may be compressed; empty for the language reference that
        is part of Python.
    length : int
        Bytes of an excerpt.

    Returns
    -------
    Data
        Inputs and labels of shape (excerpts, length) and type uint8, views of one text.

    Raises
    ------
    ConfigError
        If there is no such text, or it is too short.
    """
    content = (_read(Path(file)) if file else _documentation()).encode()
    count = (len(content) - 1) // length
    if count < 2:
        raise ConfigError(
            f"problem setting length is {length} and {file or 'the text'} has "
            f"{len(content)} bytes, which do not make two excerpts and a byte: lower "
            "length, or name a longer text with file"
        )
    found, symbols = np.unique(np.frombuffer(content, np.uint8), return_inverse=True)
    text: Any = symbols.astype(np.uint8)
    inputs = text[: count * length].reshape(count, length)
    labels = text[1 : count * length + 1].reshape(count, length)
    n = count - max(1, count // HELD)
    return Data(inputs[:n], labels[:n], inputs[n:], labels[n:], len(found))


def chapters(samples: int) -> NDArray[np.int64]:
    """Return the chapter of every training excerpt: what follows a byte is no class."""
    return np.arange(samples) * CHAPTERS // samples


def _read(path: Path) -> str:
    try:
        return user_text.read_data(path, limit=LIMIT)
    except ConfigError as error:
        raise ConfigError(f"problem setting file is {path}, which {error}") from None


def _documentation() -> str:
    """Return what ``help()`` knows of the language; other versions have other words."""
    try:
        from pydoc_data.topics import topics
    except ImportError:
        raise ConfigError(
            "this Python has no documentation (pydoc_data) to learn from: name a text "
            "with the problem setting file"
        ) from None
    return "\n\n".join(topics[name] for name in sorted(topics))
