"""Reuse of results that recorded no content hash of their input files.

Releases before input hashing identified a file by its path. The first run that finds
such results writes the file's current hash to `RECORD_FILE` in the study's results
folder. While the file has that content, its hash is left out of trial ids, so the
results are reused and further trials are comparable with them. Any other content gives
new ids.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import structs

from dsgd_bench.batch import records
from dsgd_bench.batch.groups import JOBS_FOLDER
from dsgd_bench.config import inputs
from dsgd_bench.config.identity import unhashed_id, with_first_paths
from dsgd_bench.errors import TraceError
from dsgd_bench.io import files, printing
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.reuse import moved_data, unhashed_imports
from dsgd_bench.study.standard import update_costs
from dsgd_bench.trace import trials

RECORD_FILE = "assumed-inputs.json"
"""Input path -> the content hash that is assumed for results that recorded none."""


def adopt(study: Study, results: Path, *, record: bool = True) -> Study:
    """Return the study with the trial ids used in `results`; warn of assumed hashes.

    Parameters
    ----------
    study : Study
        The study, with the current hashes of its inputs.
    results : Path
        Parent directory of the study's results folder.
    record : bool
        Whether to write the assumed hashes; false for a dry run.

    Raises
    ------
    ConfigError
        If the results come from other images; see `image_record`.
    TraceError
        If the record is damaged.
    """
    folder = results / study.name
    study = unhashed_imports.adopt(study, folder, record=record)
    study = update_costs.adopt(study, folder)
    study = moved_data.adopt(study, folder, record=record)
    assumed = _assumed_hashes(study, folder)
    if record and assumed and assumed != _read_record(folder):
        with suppress(OSError):  # the run itself reports a folder that is not writable
            files.write_bytes(folder / RECORD_FILE, msgspec.json.encode(assumed))
    study = _with_assumed_hashes(study, assumed)
    used = {file.path for t in study.trials for file in t.inputs if file.assumed}
    if used:
        printing.print_stderr(
            f"dsgd-bench: warning: {folder} has results that recorded no hash of "
            f"{', '.join(sorted(used))}; they are assumed to come from the current "
            "content: if they do not, use another --results folder"
        )
    moved_data.warn_of_restarts(study, folder)
    return study


def match(study: Study, folder: Path) -> Study:
    """Return the study as `adopt` does for its results `folder`, with no side effect.

    Raises
    ------
    TraceError
        If the record is damaged.
    """
    study = moved_data.match(unhashed_imports.match(study, folder), folder)
    return _with_assumed_hashes(study, _assumed_hashes(study, folder))


def _with_assumed_hashes(study: Study, assumed: dict[str, str]) -> Study:
    def marked(trial: Trial) -> Trial:
        first = {alias.path: alias.first_path for alias in trial.aliases}
        marked_inputs = tuple(
            structs.replace(
                file,
                assumed=assumed.get(first.get(file.path, file.path)) == file.sha256,
            )
            for file in trial.inputs
        )
        return structs.replace(trial, inputs=marked_inputs)

    return structs.replace(study, trials=tuple(map(marked, study.trials)))


def _assumed_hashes(study: Study, folder: Path) -> dict[str, str]:
    """Return the recorded hashes, and current ones for unhashed paths not recorded."""
    first = map(with_first_paths, study.trials)
    current = {file.path: file.sha256 for trial in first for file in trial.inputs}
    if not current:
        return {}
    recorded = _read_record(folder)
    if current.keys() <= recorded.keys():
        return recorded
    unhashed = {
        path: sha256 or current[path]
        for path, sha256 in sorted(_unhashed_paths(study, folder))
        if path in current
    }
    return unhashed | recorded


def _unhashed_paths(study: Study, folder: Path) -> Iterator[tuple[str, str]]:
    """Yield (path, assumed hash or "") for inputs left out of existing trial ids."""
    stored = filter(None, map(trials.read_trial, trials.find(folder)))
    for trial in map(with_first_paths, stored):
        hashed = {file.path for file in trial.inputs}
        candidates = {text for _, _, text in inputs.candidate_paths(trial)}
        yield from ((path, "") for path in candidates - hashed)
        yield from ((file.path, file.sha256) for file in trial.inputs if file.assumed)
    submitted: set[str] = set()
    with suppress(TraceError):  # `submit` and `status` report damaged job records
        jobs = records.read_records(folder / JOBS_FOLDER).values()
        submitted = {name for job in jobs for name in job.trials}
    for trial in study.trials if submitted else ():
        if unhashed_id(trial) in submitted:
            yield from ((file.path, "") for file in with_first_paths(trial).inputs)


def _read_record(folder: Path) -> dict[str, str]:
    path = folder / RECORD_FILE
    try:
        return msgspec.json.decode(files.read_bytes(path), type=dict[str, str])
    except (FileNotFoundError, NotADirectoryError):
        return {}
    except (OSError, ValueError, RecursionError) as error:
        if problem := files.access_problem(error):
            raise TraceError(f"{path} cannot be read here: {problem}") from None
        raise TraceError(
            f"{path} cannot be read ({error}): remove it if the input files have not "
            "changed, or use another --results folder"
        ) from None
