"""Rows of a CSV file that are commented out with ``#``."""

import re

from dsgd_bench.io.table_layout import TableLayout, is_comment, quote, split_cells


class CommentedRows:
    """Removes the comments of a table, and counts those that could be samples.

    A line that begins with ``#`` is a comment unless the sign is quoted, begins a color
    or a spreadsheet error, or begins most rows, as in a column of ticket numbers.
    """

    def __init__(self, layout: TableLayout) -> None:
        self._layout, self._first, self.count = layout, "", 0
        ends = re.escape(layout.separator) + r"\n"
        self._comment = re.compile(rf"(?m)^ *#(?![0-9a-fA-F]{{6}}[{ends}]).*")
        # A line within a quoted cell is not a comment.
        quoted = rf'(?<![^{ends}])"(?:[^"]++|"")*+"'
        self._quoted_or_comment = re.compile(f"{self._comment.pattern}|{quoted}")
        marked = sum(bool(self._comment.match(row.text)) for row in layout.sample)
        self._are_values = 2 * marked > len(layout.sample)
        self._is_doubtful = self._are_values and marked < len(layout.sample)

    def remove(self, text: str) -> tuple[str, list[str]]:
        """Return a text with blank lines for its comments, and the comments."""
        comments = []

        def blank(match: re.Match[str]) -> str:
            if not is_comment(match[0], self._layout.separator):
                return match[0]
            comments.append(match[0])
            return ""

        if not self._are_values and "#" in text and self._comment.search(text):
            text = self._quoted_or_comment.sub(blank, text)
        return text, comments

    def record(self, comments: list[str]) -> None:
        """Count the comments that have as many cells as a sample."""
        layout = self._layout
        for line in comments:
            cells = split_cells(line, layout.separator)
            if len(cells) == len(layout.sample[0].cells) and cells != layout.header:
                self._first, self.count = self._first or line, self.count + 1

    def list_assumptions(self) -> tuple[str, ...]:
        """Describe the treatment of the rows that could be samples or comments."""
        if self._is_doubtful:
            return (
                'rows that begin with "#" are read as samples, because most rows do; '
                "delete any that are comments",
            )
        if not self.count:
            return ()
        return (
            f'rows that begin with "#" are skipped as comments ({self.count:,}, such '
            f"as {quote(self._first)}); quote the first cell of a sample to keep it",
        )
