"""The trials of a study as the report's files show them; see `io.redaction`.

The terminal and Python show the user's own settings and error messages. The files may
be handed on, so they are rendered from a copy that has neither secrets nor errors.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from msgspec import structs

from dsgd_bench.analysis.labels import format_value
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo
from dsgd_bench.analysis.metrics.servers import ServerLoad
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.io.redaction import ERROR_WITHHELD, redact_settings, withhold_error
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.spec.trial import Trial


class Redactor:
    """Removes the private data from the studies of one report.

    Values that would look alike get numbers, so that their runs are not pooled.

    Attributes
    ----------
    has_withheld : bool
        Whether any result of `copy_study` differs from its original.
    """

    def __init__(self) -> None:
        self.has_withheld = False
        self._originals: dict[tuple[str, str], list[Any]] = {}
        self._replacements: dict[str, str] = {}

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
            missing={name: self._relabel(x) for name, x in study.missing.items()},
            loads=[self._copy_load(load) for load in study.loads],
            verified=[replace(x, label=self._relabel(x.label)) for x in study.verified],
            omissions=tuple(
                structs.replace(x, name=self._relabel(x.name)) for x in study.omissions
            ),
            swept=tuple(x._replace(label=self._relabel(x.label)) for x in study.swept),
            variant=self._relabel(study.variant),
            replaced=tuple(map(self._relabel, study.replaced)),
            selection=study.selection and self.copy_study(study.selection),
        )

    def _copy_run(self, run: RunMetrics) -> RunMetrics:
        reason = self._hide_error(run.reason) if run.status == "crashed" else run.reason
        return replace(run, trial=self._copy_info(run.trial), reason=reason)

    def _copy_load(self, load: ServerLoad) -> ServerLoad:
        algorithm, condition = map(self._relabel, (load.algorithm, load.condition))
        return replace(load, algorithm=algorithm, condition=condition)

    def _copy_info(self, info: TrialInfo) -> TrialInfo:
        factors = self._copy_settings(info.factors)
        if factors == info.factors:
            return info
        return replace(
            info,
            factors=factors,
            settings=self._copy_settings(info.settings, "algorithm."),
            label=self._relabel(info.label),
            slowdown=self._relabel(info.slowdown),
        )

    def _copy_omitted(self, trial: Trial, text: str) -> tuple[Trial, str]:
        reason = withhold_error(OmissionReason.read(text))
        self.has_withheld |= reason != text
        problem = self._copy_settings(trial.problem.settings, "problem.")
        algorithm = self._copy_settings(trial.algorithm.settings, "algorithm.")
        options = self._copy_settings(trial.optimizer.options, "optimizer.options.")
        copy = structs.replace(
            trial,
            problem=structs.replace(trial.problem, settings=problem),
            algorithm=structs.replace(trial.algorithm, settings=algorithm),
            optimizer=structs.replace(trial.optimizer, options=options),
        )
        return copy, reason

    def _copy_settings(
        self, settings: Mapping[str, Any], prefix: str = ""
    ) -> dict[str, Any]:
        return {key: self._copy_value(prefix + key, x) for key, x in settings.items()}

    def _copy_value(self, name: str, value: Any) -> Any:
        published = redact_settings(value, name, keep_names=True)
        if published is value or published == value:
            return value
        self.has_withheld = True
        text = format_value(published)
        originals = self._originals.setdefault((name, text), [])
        if value not in originals:
            originals.append(value)
        if index := originals.index(value):
            published = text = f"{text} {index + 1}"
        self._replacements[format_value(value)] = self._replacements[str(value)] = text
        return published

    def _relabel(self, label: str) -> str:
        """Return a label without the values that have been withheld."""
        if not self._replacements:
            return label
        values = sorted(self._replacements, key=len, reverse=True)
        pattern = rf"(?<!\w)(?:{'|'.join(map(re.escape, values))})(?!\w)"
        return re.sub(pattern, lambda match: self._replacements[match[0]], label)

    def _hide_error(self, message: str) -> str:
        self.has_withheld |= bool(message)
        return ERROR_WITHHELD if message else ""
