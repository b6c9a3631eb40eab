"""Line wrapping for labels. It redacts paths first, since it may break them apart."""

import textwrap
from typing import Any

from dsgd_bench.io.redaction import redact_paths


def wrap(text: str, width: int, **options: Any) -> list[str]:
    """Return the lines of a label; `options` is passed to `textwrap.wrap`."""
    return textwrap.wrap(redact_paths(text), width, **options)


def fill(text: str, width: int, **options: Any) -> str:
    """Return the lines of `wrap` as one text."""
    return "\n".join(wrap(text, width, **options))
