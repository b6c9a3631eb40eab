"""Numbers that replace the texts among the arguments of the user's own code.

Any such text may be a secret, so only numbers, switches and `PUBLIC_WORDS` are
published. The arguments are the settings of a workload, a module or a plug-in, and the
options of a PyTorch optimizer or scheduler. No plug-in is loaded to recognize them.
"""

import re
import zlib
from collections.abc import Mapping
from functools import partial
from typing import Any

from dsgd_bench import problems
from dsgd_bench.algorithms.support import BLOCKWISE_CODECS
from dsgd_bench.graphs import GRAPHS
from dsgd_bench.io.redaction import NUMBERED_TEXT, redact_settings
from dsgd_bench.plugins.loader import is_pinned
from dsgd_bench.problems.registry import shared_names
from dsgd_bench.spec.communication import CODEC_ONLY
from dsgd_bench.spec.input_file import INPUT_KEYS
from dsgd_bench.spec.trial import ProblemSpec

PUBLIC_WORDS = frozenset({
    "", *GRAPHS, *BLOCKWISE_CODECS, *CODEC_ONLY, "float32", "float16",
    "original", "match_rms_adamw", "cos", "linear",
})  # fmt: skip
"""Names of graphs and message formats, and the choices of Muon and OneCycleLR."""

_STORED_PARTS = re.compile(
    r"^\.?(choice\.options\.)?(tuning\.(chosen|default)\.)?|\.settings(?=\.)"
)
"""The parts of a key in a stored trial that the study's key lacks."""

_JSON_STRING = re.compile(r'"((?:[^"\\]|\\.)*)"?(:?)')
_GRAPH_NUMBER = re.compile(r"[\d.]{1,5}")
_INPUT_HASHES = re.compile(r"([0-9a-f]{8}(\.\d+)?\+?)+")


class TextNumbers:
    """The published names ``withheld-1``, ``withheld-2``, ..., in order of first use.

    With `is_stable`, a text gets the same number in every command, as an archive needs.
    """

    def __init__(self, *, is_stable: bool = False) -> None:
        self._is_stable = is_stable
        self._numbers: dict[str, int] = {}

    def publish(self, settings: Mapping[str, Any], name: str, text: str) -> str:
        """Return a text of the trial that has these flat `settings`, or its number."""
        key = _STORED_PARTS.sub("", name)
        if key == "benchmark.modified":  # "KEY = JSON", possibly cut off
            changed, _, value = text.partition(" = ")
            if "{" in value or _is_argument(settings, changed, value):
                return _JSON_STRING.sub(self._number_json_string, text)
        elif key == "inputs.path":
            for other, value in settings.items():
                if text in str(value) and _is_argument(settings, other, value):
                    return self._number(text)
        elif _is_argument(settings, key, text):
            return self._number(text)
        return text

    def _number_json_string(self, match: re.Match[str]) -> str:
        is_key = bool(match[2])
        return match[0] if is_key else f'"{self._number(match[1])}"'

    def _number(self, text: str) -> str:
        first, *words = text.split(":")
        if text in PUBLIC_WORDS or (self._is_stable and NUMBERED_TEXT.fullmatch(text)):
            return text
        if first in PUBLIC_WORDS or is_pinned(first):  # a graph has arguments, too
            words = [
                x if _GRAPH_NUMBER.fullmatch(x) else self._number(x) for x in words
            ]
            return ":".join([first, *words])
        if self._is_stable:
            return f"withheld-{zlib.crc32(text.encode(errors='replace')) % 10**6}"
        return f"withheld-{self._numbers.setdefault(text, len(self._numbers) + 1)}"


def has_texts(settings: Mapping[str, Any]) -> bool:
    """Return whether a trial's flat settings have a text that gets a number."""
    number = partial(TextNumbers().publish, settings)
    return bool(NUMBERED_TEXT.search(str(redact_settings(settings, number=number))))


def _is_argument(settings: Mapping[str, Any], key: str, value: Any) -> bool:
    """Return whether the trial with these flat `settings` passes a key to user code."""
    section, _, name = key.partition(".")
    is_hash = key in INPUT_KEYS and _INPUT_HASHES.fullmatch(str(value))
    if is_hash or name in ("kind", "shards.by") or key == "problem.dtype":
        return False
    if section == "optimizer":
        return name.startswith(("options.", "schedule.options."))
    if section == "algorithm":
        has_own_graph = is_pinned(str(value).partition(":")[0])
        return has_own_graph or is_pinned(settings.get("algorithm.kind", ""))
    return section == "problem" and _is_problem_argument(settings, name, value)


def _is_problem_argument(settings: Mapping[str, Any], name: str, value: Any) -> bool:
    kind = settings.get("problem.kind", "")
    code = {x: settings.get(f"problem.{x}") for x in ("workload", "module")}
    if not (shared := shared_names(ProblemSpec(kind, settings=code))):
        return is_pinned(kind)
    if (built_in := problems.settings(kind).get(name)) is None:
        return True
    # A report fills in the defaults of the kind, also for a workload.
    return value != built_in[1] and bool(code["workload"] or name in shared)
