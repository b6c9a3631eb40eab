"""Reuse of results that recorded no content hash of their input files.

Releases before input hashing identified a file by its path. The first run that finds
such results writes the file's current hash to `RECORD_FILE` in the study's results
folder. While the file has that content, its hash is left out of trial ids, so the
results are reused and further trials are comparable with them. Any other content gives
new ids.
"""

from collections.abc import Iterator
from contextlib import suppress

from msgspec import structs

from dsgd_bench.batch import records
from dsgd_bench.batch.groups import JOBS_FOLDER
from dsgd_bench.config import inputs
from dsgd_bench.config.identity import unhashed_id, with_first_paths
from dsgd_bench.errors import TraceError
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.reuse.earlier_results import EarlierResults

RECORD_FILE = "assumed-inputs.json"
"""Input path -> the content hash that is assumed for results that recorded none."""


def recognize(study: Study, earlier: EarlierResults) -> Study:
    """Return the study without the hashes that earlier trial ids lack; warn of them."""
    first = map(with_first_paths, study.trials)
    current = {file.path: file.sha256 for trial in first for file in trial.inputs}
    if not current:
        return study
    assumed = earlier.read_hashes(RECORD_FILE, "the input files")
    if unrecorded := current.keys() - assumed.keys():
        unhashed = {
            path: sha256 or current[path]
            for path, sha256 in sorted(_unhashed_paths(study, earlier))
            if path in unrecorded
        }
        if unhashed:
            assumed |= unhashed
            earlier.write_hashes(RECORD_FILE, assumed)
    study = _with_assumed_hashes(study, assumed)
    if used := {file.path for t in study.trials for file in t.inputs if file.assumed}:
        earlier.notify(
            f"warning: {earlier.folder} has results that recorded no hash of "
            f"{', '.join(sorted(used))}; they are assumed to come from the current "
            "content: if they do not, use another --results folder"
        )
    return study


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


def _unhashed_paths(study: Study, earlier: EarlierResults) -> Iterator[tuple[str, str]]:
    """Yield (path, assumed hash or "") for inputs left out of existing trial ids."""
    for trial in map(with_first_paths, earlier.trials):
        hashed = {file.path for file in trial.inputs}
        candidates = {text for _, _, text in inputs.candidate_paths(trial)}
        yield from ((path, "") for path in candidates - hashed)
        yield from ((file.path, file.sha256) for file in trial.inputs if file.assumed)
    submitted: set[str] = set()
    with suppress(TraceError):  # `submit` and `status` report damaged job records
        jobs = records.read_records(earlier.folder / JOBS_FOLDER).values()
        submitted = {name for job in jobs for name in job.trials}
    for trial in study.trials if submitted else ():
        if unhashed_id(trial) in submitted:
            yield from ((file.path, "") for file in with_first_paths(trial).inputs)
