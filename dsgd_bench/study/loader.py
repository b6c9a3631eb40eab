"""Loading of a study from a file, from nested dictionaries or from stored results."""

from collections.abc import Mapping, Sequence
from os import PathLike
from pathlib import Path
from typing import Any

from msgspec import structs

from dsgd_bench import config
from dsgd_bench.config import shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.io.trial_folder import JOB, TRACE
from dsgd_bench.spec.cell import CellSpec
from dsgd_bench.spec.request import AnyStudy
from dsgd_bench.spec.trial import Study
from dsgd_bench.trace import command_record, trials


def read_study(
    source: AnyStudy,
    changes: Sequence[str] | Mapping[str, Any] = (),
    *,
    name: str = "study",
    node_sizes: Sequence[int] = (),
    allocation: Sequence[int] = (),
) -> Study:
    """Read a study and expand it into trials.

    Parameters
    ----------
    source : path-like, mapping or Study
        A study file; the contents of such a file as nested dictionaries, which may
        contain NumPy scalars and arrays; a `Study` to modify; or the ``trace.h5`` of
        a trial, which gives a study with only that trial.
    changes : sequence of str, or mapping
        Overrides to apply before expansion, either as TOML assignments such as
        ``"optimizer.lr=[0.1, 0.2]"`` or as ``{"optimizer.lr": [0.1, 0.2]}``.
    name : str
        Name of the study and of its results folder, if it is not read from a file.
    node_sizes : sequence of int
        Ranks on each node, for ``study.nodes`` and ``ranks_per_worker = "node"``. By
        default a node has one worker for the first, and all ranks for the second.
    allocation : sequence of int
        Ranks on each node of the job that will run the study. Without it,
        ``ranks = "all"`` means four nodes.

    Returns
    -------
    Study
        The study, with its `trials` in execution order.

    Raises
    ------
    ConfigError
        If the file cannot be read, has an unknown key, an invalid value or an invalid
        combination of values, or yields no trials; or if `changes` are given for a
        trial loaded from a trace.
    TraceError
        If the trace cannot be read.

    Examples
    --------
    >>> tables = {
    ...     "study": {"ranks": 4, "budget": {"steps": 100}},
    ...     "problem": {"kind": "softmax", "data": "digits"},
    ...     "algorithm": {"kind": ["allreduce", "adpsgd"]},
    ... }
    >>> study = read_study(tables, name="first")
    >>> study
    <Study first: 2 trials on 4 ranks: adpsgd, allreduce>
    >>> read_study(study, {"study.ranks": [4, 8]})
    <Study first: 4 trials on 4, 8 ranks: adpsgd, allreduce>
    >>> read_study(tables, {"study.rank": 8})
    Traceback (most recent call last):
    ...
    dsgd_bench.errors.ConfigError: study: the key study.rank (did you mean 'ranks'?) ...
    """
    study = _study_from_trace(source)
    if study is None:
        return config.read_study(
            source, changes, name=name, node_sizes=node_sizes, allocation=allocation
        )
    if changes:
        first = next(iter(changes))
        raise ConfigError(
            f"{study.path} has trials that have already run, so the "
            f"override {first} cannot be applied: apply it to the study file, or "
            "remove it"
        )
    return study


def is_results_folder(path: Path) -> bool:
    """Return whether a path is a study's results folder, and not a shipped name."""
    is_own = str(path) not in shipped.studies() and user_text.exists(path)
    return is_own and any(path.glob(f"*/{JOB}"))


def read_results_folder(folder: Path, *, is_simulated: bool) -> Study:
    """Return a study that repeats the trials of a folder's answer.

    They keep the forms, rates and roles that the sweep has chosen. `is_simulated`
    decides between the two answers of a folder that also has measured trials.

    Raises
    ------
    ConfigError, TraceError
        If no trial can be repeated, or see `trials.study_to_rerun`.
    """
    from dsgd_bench.analysis.selection.folder import list_withdrawn  # not for ranks

    withdrawn, cells = list_withdrawn(folder), dict[str, CellSpec]()
    for command in command_record.read(folder):  # a trace lacks the role in a race
        cells |= {trial_id(trial): trial.cell for trial in command.list_trials()}
    stored = []
    for place in trials.find(folder):
        trial = trials.read_trial(place) if place.path.parent == folder else None
        if trial is None or trial_id(trial) in withdrawn:
            continue
        if place.omitted.exists() and not trial.benchmark:  # which decides that anew
            continue
        trial = structs.replace(trial, cell=cells.get(trial_id(trial), trial.cell))
        stored.append((trial, place.job))
    trials.reject_incomplete(stored, folder)
    repeated = [trials.prepare_rerun(trial, path) for trial, path in stored]
    if not repeated:
        raise ConfigError(f"{folder} has no trial to repeat: give a study file")
    wanted = [trial for trial in repeated if bool(trial.network) == is_simulated]
    return Study(folder.resolve().name, folder, tuple(wanted or repeated))


def _study_from_trace(source: AnyStudy) -> Study | None:
    """Return the single-trial study if `source` comes from a trace, else None."""
    if isinstance(source, Study):
        return None if source.tables else source
    if isinstance(source, str | PathLike) and Path(source).suffix == Path(TRACE).suffix:
        return trials.study_to_rerun(Path(source))
    return None
