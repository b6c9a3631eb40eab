"""Identification of trials by their data, under whichever path the data are read.

A trial's id contains its paths as written. If the study's results folder knows the same
data under another path, the trial gets a `PathAlias`: it reads from the new path, and
keeps the id of the first one. Paths that one study sweeps are never merged.
"""

import os
from collections import Counter
from collections.abc import Container, Iterable, Iterator
from contextlib import nullcontext, suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.config import inputs, naming
from dsgd_bench.config.identity import trial_id, with_first_paths
from dsgd_bench.io import input_files, printing
from dsgd_bench.problems import catalog
from dsgd_bench.spec.input_file import PathAlias
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.reuse import input_fingerprints
from dsgd_bench.study.reuse.earlier_results import EarlierResults
from dsgd_bench.study.submission import job_snapshot
from dsgd_bench.trace import checkpoint, trials

FOLDER_KEY = "problem.folder"

IMAGE_KEYS = ("path", "labels")
"""Settings that `image_record` compares."""


class _Source(NamedTuple):
    """A path in a setting, and the hash of its content if that is known.

    A published data set is `verified` against its checksums whenever it is read.
    """

    setting: str
    path: str
    sha256: str
    verified: bool = False


def recognize(study: Study, earlier: EarlierResults) -> Study:
    """Return the study with the ids that its data had earlier, and say so."""
    if earlier.is_query and any(trial.aliases for trial in study.trials):
        return study
    study, aliases = _with_input_aliases(study, earlier)
    for source, first in aliases.items():
        sampled = not (source.sha256 or source.verified)
        earlier.notify(
            f"{source.setting} {source.path} continues the trials on {first.path} "
            f"in {earlier.folder}, because it has the same "
            + ("file names and sampled content" if sampled else "content")
        )
    if any(trial.reads_images for trial in study.trials):
        with suppress(ImportError) if earlier.is_query else nullcontext():
            from dsgd_bench.study.reuse import image_record  # it needs Pillow

            study = image_record.recognize(study, earlier)
    return _with_aliases_of_missing_paths(study, earlier) if earlier.is_query else study


def warn_of_restarts(study: Study, folder: Path) -> None:
    """Name a checkpoint that the study would resume, were it not for other data."""
    settings = {s.setting for t in study.trials for s in _data_paths(t, existing=True)}
    if not settings:
        return
    ids, stopped = set(map(trial_id, study.trials)), {}
    for place in trials.find(folder):
        if place.ready.exists() or not checkpoint.find(place.path):
            continue
        if (trial := trials.read_trial(place)) and trial_id(trial) not in ids:
            stopped[_id_without_data(trial, settings)] = trial
    places = trials.TrialLocator(folder)
    for trial in study.trials if stopped else ():
        other = stopped.get(_id_without_data(trial, settings))
        if other and not places.of(trial).ready.exists():
            paths = (s for s in _data_paths(other) if s.setting in settings and s.path)
            data = ", ".join(f"{source.setting} = {source.path}" for source in paths)
            printing.print_stderr(
                f"dsgd-bench: warning: {naming.describe_trial(trial)} does not resume "
                f"from the checkpoint in {places.of(other)}, whose data are not known "
                f"to be the same ({data})"
            )


def _id_without_data(trial: Trial, settings: set[str]) -> str:
    paths = (source for source in _data_paths(trial) if source.setting in settings)
    aliases = tuple(PathAlias(source.setting, source.path, "") for source in paths)
    return trial_id(structs.replace(trial, inputs=(), aliases=aliases))


def _data_paths(trial: Trial, *, existing: bool = False) -> Iterator[_Source]:
    """Yield a trial's `_input_paths`, and the paths of its images."""
    yield from _input_paths(trial, existing=existing)
    for key in IMAGE_KEYS if trial.reads_images else ():
        yield _Source(f"problem.{key}", trial.problem.settings.get(key, ""), "")


def _input_paths(trial: Trial, *, existing: bool = False) -> Iterator[_Source]:
    """Yield the strings that may name a trial's inputs, or only the `existing` ones."""
    hashes = {(file.section, file.path): file.sha256 for file in trial.inputs}
    settings = set()
    for section, setting, text in inputs.candidate_paths(trial):
        settings.add(key := f"{section}.{setting}")
        sha256 = hashes.get((section, text), "")
        if text and (
            sha256 or not existing or inputs.names_input(section, setting, text, trial)
        ):
            yield _Source(key, text, sha256)
    own = trial.problem.settings
    is_published = str(own.get("data")) in catalog.DATA_SETS and not own.get("file")
    if is_published and "folder" in own and FOLDER_KEY not in settings:
        yield _Source(FOLDER_KEY, own["folder"], "", verified=True)


def _with_input_aliases(
    study: Study, earlier: EarlierResults
) -> tuple[Study, dict[_Source, _Source]]:
    """Return the study with aliases for its inputs, and the first source of each."""
    own = {s: t for t in study.trials for s in _input_paths(t, existing=True)}
    if not own:
        return study, {}
    stored = map(with_first_paths, _stored_trials(earlier))
    known = Counter(source for trial in stored for source in _input_paths(trial))
    comparison = _InputComparison(earlier.folder, own)
    firsts: dict[_Source, _Source] = {}
    for source in sorted(own.keys() - known.keys()):
        free = known.keys() - own.keys() - set(firsts.values())
        for first in sorted(free, key=lambda each: (-known[each], each)):
            if first.setting == source.setting and comparison.is_same(source, first):
                firsts[source] = first
                break
    if earlier.may_write:
        comparison.record((s for s in own if s.sha256 or s not in firsts), known)

    def with_aliases(trial: Trial) -> Trial:
        aliases = tuple(
            PathAlias(source.setting, source.path, first.path, first.sha256)
            for source in dict.fromkeys(_input_paths(trial))
            if (first := firsts.get(source))
        )
        return structs.replace(trial, aliases=aliases)

    return structs.replace(study, trials=tuple(map(with_aliases, study.trials))), firsts


def _with_aliases_of_missing_paths(study: Study, earlier: EarlierResults) -> Study:
    """Give paths that no longer exist the aliases with which they were last run."""
    missing = {
        (source.setting, source.path)
        for trial in study.trials
        for source in _data_paths(trial)
        if source.path
        and not source.verified
        and not inputs.resolve(source.path, trial)
    }
    if not missing:
        return study
    known = {
        a
        for t in _stored_trials(earlier)
        for a in t.aliases
        if (a.setting, a.path) in missing
    }
    extended = (structs.replace(t, aliases=(*t.aliases, *known)) for t in study.trials)
    return structs.replace(study, trials=tuple(extended))


def _stored_trials(earlier: EarlierResults) -> Iterator[Trial]:
    """Yield the trials that were started in a results folder, or submitted to it."""
    yield from earlier.trials
    yield from job_snapshot.list_submitted(earlier.folder)


class _InputComparison:
    """Comparison of a study's inputs with those that its results folder knows."""

    def __init__(self, folder: Path, own: dict[_Source, Trial]) -> None:
        self._folder, self._own = folder, own
        self._recorded = input_fingerprints.read(folder)
        self._fingerprint = cache(self._compute_fingerprint)

    def is_same(self, source: _Source, first: _Source) -> bool:
        """Return whether an input of the study has the content that `first` had."""
        if source.verified or first.verified:
            return source.verified and first.verified
        if source.path == first.path and not first.sha256:
            return False
        paths = [inputs.resolve(s.path, self._own[source]) for s in (source, first)]
        with suppress(OSError):
            is_same_file = all(paths) and os.path.samefile(*map(str, paths))  # noqa: PTH121 (the paths are optional)
            if is_same_file and first.sha256 in ("", source.sha256):
                return True
        if self._is_hashed(source):
            return source.sha256 == first.sha256
        recorded = self._recorded.get((first.path, first.sha256))
        return bool(recorded) and recorded == self._fingerprint(source)

    def record(self, sources: Iterable[_Source], known: Container[_Source]) -> None:
        """Record the fingerprints that later copies of these inputs will need."""
        new = {
            (source.path, source.sha256): self._fingerprint(source)
            for source in sources
            if not (source in known and (source.path, source.sha256) in self._recorded)
            and not (source.verified or self._is_hashed(source))
        }
        if any(value != self._recorded.get(key, "") for key, value in new.items()):
            input_fingerprints.write(self._folder, self._recorded | new)

    def _is_hashed(self, source: _Source) -> bool:
        """Return whether the hash of an input is that of its content."""
        path = inputs.resolve(source.path, self._own[source])
        with suppress(OSError):
            if source.sha256:  # without a path, a submitted job reads its own copy
                nbytes = input_files.total_bytes(path) if path else 0
                return nbytes <= input_files.MAX_HASHED_BYTES
        return False

    def _compute_fingerprint(self, source: _Source) -> str:
        if source.sha256 and (
            found := self._recorded.get((source.path, source.sha256))
        ):
            return found
        path = inputs.resolve(source.path, self._own[source])
        return input_fingerprints.compute(path, source.sha256) if path else ""
