"""The trials of a study as the report's files show them; see `io.redaction`.

The terminal and Python show the user's own settings and error messages. The files may
be handed on, so they are rendered from a copy that has neither secrets nor errors.
"""

import json
import re
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from msgspec import structs

from dsgd_bench.analysis.labels import format_short, format_value
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo
from dsgd_bench.analysis.metrics.servers import ServerLoad
from dsgd_bench.config.own_arguments import TextNumbers
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.io.redaction import ERROR_WITHHELD, redact_settings, withhold_error
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.spec.source import PINNED_NAME_PATTERN
from dsgd_bench.spec.trial import Trial

_PLUGIN_SETTINGS = re.compile(rf"({PINNED_NAME_PATTERN})[,:].*?(?= on \d+ ranks?\b|$)")


class Redactor:
    """Removes the private data from the studies of one report.

    Values that would look alike get numbers, so that their runs are not pooled.
    So do the text arguments of the user's code, unless it `keeps_texts`.

    Attributes
    ----------
    has_withheld : bool
        Whether any result of `copy_study` differs from its original.
    """

    def __init__(self, *, keeps_texts: bool = False) -> None:
        self.has_withheld = False
        self._texts = None if keeps_texts else TextNumbers()
        self._originals: dict[tuple[str, str], list[Any]] = {}
        self._replacements: dict[str, dict[str, str]] = defaultdict(dict)

    def copy_study(self, study: CollectedTrials) -> CollectedTrials:
        """Return a study without its secrets and error messages."""
        # The settings come first, because labels can only repeat their secrets.
        rows = [self._copy_run(run) for run in study.rows]
        revised = [self._copy_run(run) for run in study.revised]
        omitted = [self._copy_omitted(*pair) for pair in study.omitted]
        absent = [x._replace(trial=self._copy_info(x.trial)) for x in study.without_run]
        return replace(
            study,
            rows=rows,
            revised=revised,
            omitted=omitted,
            without_run=tuple(absent),
            unidentified=[
                (x, self._hide_error(text)) for x, text in study.unidentified
            ],
            missing={k: self._drop_settings(x) for k, x in study.missing.items()},
            loads=[self._copy_load(load) for load in study.loads],
            verified=[replace(x, label=self._rename(x.label)) for x in study.verified],
            omissions=tuple(
                structs.replace(x, name=self._rename(x.name)) for x in study.omissions
            ),
            swept=tuple(x._replace(label=self._relabel(x.label)) for x in study.swept),
            variant=self._relabel(study.variant),
            replaced=tuple(map(self._drop_settings, study.replaced)),
            selection=study.selection and self.copy_study(study.selection),
        )

    def _copy_run(self, run: RunMetrics) -> RunMetrics:
        reason = self._hide_error(run.reason) if run.status == "crashed" else run.reason
        return replace(run, trial=self._copy_info(run.trial), reason=reason)

    def _copy_load(self, load: ServerLoad) -> ServerLoad:
        algorithm = self._rename(load.algorithm)
        condition = self._relabel(load.condition)
        return replace(load, algorithm=algorithm, condition=condition)

    def _copy_info(self, info: TrialInfo) -> TrialInfo:
        copy = partial(self._copy_settings, info.factors)
        factors, tuning = copy(info.factors), info.tuning
        if factors == info.factors:
            return info
        if tuning:
            chosen, default = copy(tuning.chosen), copy(tuning.default)
            tuning = structs.replace(tuning, chosen=chosen, default=default)
        return replace(
            info,
            factors=factors,
            settings=copy(info.settings, "algorithm."),
            label=self._rename(info.label),
            slowdown=self._relabel(info.slowdown, "slowdown"),
            tuning=tuning,
        )

    def _copy_omitted(self, trial: Trial, text: str) -> tuple[Trial, str]:
        reason = withhold_error(OmissionReason.read(text))
        self.has_withheld |= reason != text
        table = json.loads(trial.to_json())
        published = self._redact(trial.flat(), "", table)
        if published == table:
            return trial, reason
        self.has_withheld = True
        return Trial.from_json(json.dumps(published)), reason

    def _redact(self, flat: Mapping[str, Any], name: str, value: Any) -> Any:
        number = partial(self._texts.publish, flat) if self._texts else None
        return redact_settings(value, name, keep_names=True, number=number)

    def _copy_settings(
        self, flat: Mapping[str, Any], settings: Mapping[str, Any], prefix: str = ""
    ) -> dict[str, Any]:
        return {k: self._copy_value(flat, prefix + k, x) for k, x in settings.items()}

    def _copy_value(self, flat: Mapping[str, Any], name: str, value: Any) -> Any:
        published = self._redact(flat, name, value)
        if published is value or published == value:
            return value
        self.has_withheld = True
        text = format_value(published)
        originals = self._originals.setdefault((name, text), [])
        if value not in originals:
            originals.append(value)
        if index := originals.index(value):
            published = text = f"{text} {index + 1}"
        spellings = format_value(value), format_short(value), str(value)
        for section in "", name.partition(".")[0]:
            self._replacements[section] |= dict.fromkeys(spellings, text)
        return published

    def _relabel(self, label: str, section: str = "", start: str = r"(?<!\w)") -> str:
        """Return a label without the withheld values of one section, or of all."""
        if not (replacements := self._replacements[section]):
            return label
        values = sorted(replacements, key=len, reverse=True)
        pattern = rf"{start}(?:{'|'.join(map(re.escape, values))})(?!\w)"
        return re.sub(pattern, lambda match: replacements[match[0]], label)

    def _rename(self, label: str) -> str:
        """Return an algorithm's label, whose kind stays even if a text equals it."""
        return self._relabel(label, "algorithm", start="(?<= )")

    def _drop_settings(self, label: str) -> str:
        """Return a label without a plug-in's settings, which no run may have shown."""
        published = self._rename(_PLUGIN_SETTINGS.sub(r"\1", label))
        self.has_withheld |= published != label
        return published

    def _hide_error(self, message: str) -> str:
        self.has_withheld |= bool(message)
        return ERROR_WITHHELD if message else ""
