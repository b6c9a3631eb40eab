"""Rich console that prints untrusted strings literally."""

from typing import Any

from rich.console import Console
from rich.text import Text

from dsgd_bench.io.escape import printable


class PlainConsole(Console):
    """Console that prints strings on one line, without markup, emoji or escape codes.

    To print styled or multi-line output, pass a `Text` built from trusted strings.
    """

    def render_str(self, text: str, **options: Any) -> Text:
        """Convert a string to a `Text` without interpreting markup."""
        forwarded = ("style", "justify", "overflow")
        return Text(
            printable(text),
            **{name: options[name] for name in forwarded if name in options},
        )
