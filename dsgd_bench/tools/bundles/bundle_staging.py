"""Staging of redacted copies of results folders, from which a bundle is built."""

import getpass
import json
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
from msgspec import structs

from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.standard import own_model
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.io import files
from dsgd_bench.io.escape import printable
from dsgd_bench.io.redaction import WITHHELD
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.report.study import StudyReport
from dsgd_bench.spec import source_store
from dsgd_bench.spec.trial import Trial
from dsgd_bench.tools.bundles.publishing import PublishingPolicy
from dsgd_bench.trace import (
    benchmark_record,
    command_record,
    rewriting,
    seed_record,
    trials,
)

DAMAGED_JSON = (
    ConfigError,
    OSError,
    ValueError,
    LookupError,
    TypeError,
    AttributeError,
    RecursionError,
)
"""Exceptions raised by a job file that is missing or has an unexpected structure."""


class StagingFolder:
    """A folder that receives the published form of trials."""

    def __init__(self, root: Path, policy: PublishingPolicy) -> None:
        self._root, self._policy = root, policy
        self._private_values: dict[str, list[str]] = {}

    def add(self, studies: Sequence[StudyReport]) -> None:
        """Copy every trial of the given studies, redacted according to the policy.

        Raises
        ------
        ConfigError
            If two trials differ only in a setting that is withheld, or the source
            code that the policy includes is missing.
        OSError
            If a copy cannot be written.
        """
        # Each study folder gets a distinct relative path.
        folders = {study.folder: study.folder.resolve() for study in studies}
        names = Counter(path.name for path in folders.values())
        paths: dict[Path, str] = {}
        for folder, path in folders.items():
            name = _public_name(path, self._policy)
            parent = _public_name(path.parent, self._policy)
            relative = f"{parent}/{name}" if names[path.name] > 1 else name
            number = 1
            while relative in paths.values():
                number += 1
                relative = f"{parent}-{number}/{name}"
            paths[folder] = relative

        for study in studies:
            for trial_folder in study.states:
                self._add_trial(trial_folder, self._root / paths[study.folder])
            self._add_record(study, self._root / paths[study.folder])
        for folder, relative in paths.items():
            members = [study for study in studies if study.folder == folder]
            self._add_commands(members, self._root / relative)

    def _add_commands(self, studies: Sequence[StudyReport], target: Path) -> None:
        """Copy the `command_record` of a folder, so that the selection is the same."""
        ids = {name for x in studies for name in (*x.ids.values(), *x.missing)}
        numbers: dict[str, str] = {}  # a hash would confirm a guess of a secret
        published, new_ids = [], dict[str, str]()
        for command in command_record.read(studies[0].folder):
            kept = command.restrict(ids)
            entries = tuple(
                structs.replace(entry, trial=self._publish(entry.trial))
                for entry in kept.configurations
            )
            redacted = command_record.Command(entries).list_trials()
            for trial, copy in zip(kept.list_trials(), redacted, strict=True):
                new_ids[trial_id(trial)] = trial_id(copy)
            settings = {
                name: numbers.setdefault(digest, str(len(numbers)))
                for name, digest in command.settings.items()
            }
            if entries:
                published.append(
                    command_record.Command(
                        entries,
                        settings,
                        command.zipped,
                        is_call=command.is_call,
                        omissions=tuple(
                            structs.replace(x, reason=self._policy.text(x.reason))
                            for x in command.omissions
                        ),
                        kept_steps=command.kept_steps,
                    )
                )
        if published:
            target.mkdir(parents=True, exist_ok=True)
            verdicts = [x for study in studies for x in study.selected.verdicts]
            stored = [x.stored for verdict in verdicts for x in verdict.confirmations]
            renamed = filter(None, (record.rename(new_ids) for record in stored))
            command_record.write(target, published, list(renamed))

    def _add_record(self, study: StudyReport, target: Path) -> None:
        """Copy the entries of the `benchmark_record` that a study's trials have."""
        stored = filter(None, map(trials.read_trial, study.states))
        members = [trial for trial in stored if trial.benchmark]
        if not members:
            return
        original = benchmark_record.read(study.folder)
        published = benchmark_record.read(target)
        for trial in members:
            published.plugins |= dict.fromkeys(trial.sources, True)
            if entry := original.find(trial):
                setup = own_model.identify_setup(self._publish(trial).flat())
                table = structs.asdict(entry)
                values = self._policy.settings(table, trial.flat(), "benchmark")
                published.models[setup] = msgspec.convert(values, type(entry))
        benchmark_record.write(target, published)

    def _publish(self, trial: Trial) -> Trial:
        settings = self._policy.trial(json.loads(trial.to_json()))
        return Trial.from_json(json.dumps(settings))

    def _add_trial(self, source: TrialFolder, study_folder: Path) -> None:
        trial = trials.read_trial(source)
        name = self._folder_name(source, trial)
        target = TrialFolder(study_folder / name)
        if target.path.exists():
            raise ConfigError(
                f"{source} differs from another trial only in a secret, which is not "
                "published: move one of them out of the results folder"
            )
        target.path.mkdir(parents=True)
        if trial and self._policy.source:
            code = source_store.read(source.job, trial.sources)
            source_store.write(study_folder, code)
        if (job := self._job(source)) is not None:
            target.job.write_text(json.dumps(job, indent=2), encoding="utf-8")
        if source.ready.exists():
            target.ready.touch()
        if source.omitted.exists():
            target.omit(self._policy.omission(source.omission))
        if source.error.exists():
            target.fail(self._policy.error(source.reason))
        if seeds := seed_record.read(source):
            obstacle = self._policy.text(seeds.obstacle)
            seed_record.write(target, structs.replace(seeds, obstacle=obstacle))

        def select(attributes: Mapping[str, Any]) -> dict[str, Any]:
            return self._policy.trace_attributes(attributes) | {"dsgd_trial_id": name}

        with suppress(ConfigError, TraceError):  # omit a trace that cannot be redacted
            rewriting.copy_trace(source.trace, target.trace, select)

    def _folder_name(self, source: TrialFolder, trial: Trial | None) -> str:
        """Return the name of a trial's copy: a new id if a setting is redacted."""
        if trial is None:
            return printable(source.name)
        published_id = trial_id(self._publish(trial))
        return (
            printable(source.name) if published_id == trial_id(trial) else published_id
        )

    def _job(self, source: TrialFolder) -> dict[str, Any] | None:
        """Return the published job of a trial; None if its file cannot be read.

        If an environment variable is withheld, its distinct values are replaced by
        numbered placeholders, so that the report still warns about runs with different
        machine files.
        """
        try:
            original = json.loads(files.read_bytes(source.job))
            job = self._policy.job(original)
        except DAMAGED_JSON:
            return None
        variables = job["machine"]["env"]
        for name in [name for name in variables if variables[name] == WITHHELD]:
            values = self._private_values.setdefault(name, [])
            value = original["machine"]["env"][name]
            if value not in values:
                values.append(value)
            if index := values.index(value):
                variables[name] = f"(withheld {index + 1})"
        return job


def _public_name(folder: Path, policy: PublishingPolicy) -> str:
    """Return the name of a folder, unless it is named after a user."""
    is_personal = folder.parent.name in ("home", "Users")
    with suppress(KeyError, OSError, RuntimeError):  # a user without a passwd entry
        is_personal = is_personal or folder.name in (
            Path.home().name,
            getpass.getuser(),
        )
    if not folder.name or (is_personal and not policy.names):
        return "folder"
    return printable(folder.name)
