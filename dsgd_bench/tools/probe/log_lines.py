"""Removal of launcher prefixes and NCCL's debug output from benchmark logs.

Launchers and log collectors tag lines in many ways, so the tag is learned from the text
in front of a benchmark's header. nccl-tests prints a row in three parts: the size, and
the results of two measurements. A launcher may tag each part, and NCCL writes its
messages to the same stream, so they can split a row into fragments.
"""

import re
from collections.abc import Container, Iterator

_PREFIX = re.compile(
    r"(?:\s|\ufeff|\d{4}-\d\d-\d\dT[\d:.]+Z"  # time stamps of container logs
    r"|\[\d{4}-\d\d-\d\d [\d:.]+\]"  # NCCL_DEBUG_TIMESTAMP_LEVELS
    r"|\d+:(?=\s)"  # srun --label
    r"|\[[^\]\s]+\](?:<std\w+>:)?)*"  # mpirun --tag-output, mpiexec -prepend-rank
)
_STREAM_TAG = re.compile(r"(?:\[[^\[\]\s]+\]){1,3}<std\w+>:?")
_TRAILING_TAGS = re.compile(r" ?(?:\[[^\[\]]{1,80}\](?:<std\w+>:?)? ?){1,4}$")
_COLOR = re.compile(r"\x1b\[[\d;]*[mK]")
_HEADER = re.compile(
    r"#\s+(?:OSU .{1,80} Test(?: v\S+)?\s*$|Size\s|size\s+count\s|nThread\s"
    r"|Collective test starting|Using devices)"
)
_CALENDAR_NAME = (
    "(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun|Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)"
)
_MESSAGE = re.compile(r":\d{1,10}:\d{1,10} \[\d+\] (?:\S+ ){0,3}NCCL [A-Z]+\b")
"""Start of a debug message after its host name: process, thread, device and level."""

_ROW_START = re.compile(r"\d+ \d+ [a-z]")
_ROW_REST = re.compile(r"\d[\d.e+]* \d+\.\d+ \d+\.\d+")
"""Time, algorithm bandwidth and bus bandwidth."""

MAX_HOST_LENGTH = 255
"""Maximum length of a host name in DNS."""

MAX_TAG_LENGTH = 300
"""Maximum length of the text in front of a header that is taken for a tag."""


class _Tag:
    """The tag of a benchmark's lines; its numbers and dates may vary."""

    def __init__(self, example: str = "") -> None:
        self._example = example.lstrip()
        parts = re.findall(rf"\d+|\s+|{_CALENDAR_NAME}|.", example.strip())
        pattern = "".join(map(_generalize, parts))
        self._at_start = re.compile(rf"\s*+{pattern}")
        # A leading number cannot be separated from the cell in front of it.
        is_delimited = parts and not parts[0].isdigit()
        self._anywhere = re.compile(pattern) if is_delimited else None

    def remove_leading(self, line: str) -> str:
        """Return a line without the tags at its start."""
        if match := self._at_start.match(line):
            line = line[match.end() :]
        return _PREFIX.sub("", line, count=1)

    def remove_within(self, row: str) -> str:
        """Return a row of nccl-tests without the tags between its parts."""
        if self._anywhere:
            row = self._anywhere.sub(" ", row)
        elif self._example:
            row = row.replace(self._example, " ")
        return " ".join(_STREAM_TAG.sub(" ", row).split())


def _generalize(part: str) -> str:
    if part.isspace():
        return r"\s*+"
    if re.fullmatch(_CALENDAR_NAME, part):
        return _CALENDAR_NAME
    return r"\s*+\d++" if part.isdigit() else re.escape(part)


def clean_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the numbers and texts of the lines, with split rows joined again.

    Columns are separated by one space. Blank lines, and messages within rows, are
    omitted.
    """
    fragments: list[str] = []
    start = 0
    for number, line in _untagged_lines(text):
        if fragments and _ROW_REST.match(line):
            fragments.append(line)
            continue
        is_row = _ROW_START.match(line)
        if fragments and (is_row or line.startswith("#")):
            yield start, " ".join(fragments)
            fragments = []
        if is_row:
            start, fragments = number, [line]
        elif line:
            yield number, line
    if fragments:
        yield start, " ".join(fragments)


def _untagged_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the numbered lines without tags, and without messages at their ends."""
    hosts: set[str] = set()
    tag = _Tag()
    for number, raw in enumerate(_COLOR.sub("", text).splitlines(), 1):
        if (header := _HEADER.search(raw)) and header.start() <= MAX_TAG_LENGTH:
            tag = _Tag(raw[: header.start()])
        line = " ".join(tag.remove_leading(raw).split())
        if message := _MESSAGE.search(line):
            before = line[: message.start()]
            if " " in before:
                line = _without_host(before, hosts)
            else:
                hosts.add(before)
        if _ROW_START.match(line) or _ROW_REST.match(line):
            line = tag.remove_within(line)
        yield number, line


def _without_host(line: str, hosts: Container[str]) -> str:
    """Remove the host name of a message, and its prefixes, from the end of a line.

    No space precedes the name, and it may start with a digit, so it is recognized from
    earlier messages.
    """
    for length in range(min(len(line), MAX_HOST_LENGTH), 0, -1):
        if line[-length:] in hosts:
            line = line[:-length]
            return _TRAILING_TAGS.sub("", line) if line[0].isdigit() else line
    return line
