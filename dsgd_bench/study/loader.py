"""Loading of a study from a file, from nested dictionaries or from a trial's trace."""

from collections.abc import Mapping, Sequence
from os import PathLike
from pathlib import Path
from typing import Any

from dsgd_bench import config
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.spec.request import AnyStudy
from dsgd_bench.spec.trial import Study
from dsgd_bench.trace import trials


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
            f"{study.path} is the trace of a trial that has already run, so the "
            f"override {first} cannot be applied: apply it to the study file, or "
            "remove it"
        )
    return study


def _study_from_trace(source: AnyStudy) -> Study | None:
    """Return the single-trial study if `source` comes from a trace, else None."""
    if isinstance(source, Study):
        return None if source.tables else source
    if isinstance(source, str | PathLike) and Path(source).suffix == Path(TRACE).suffix:
        return trials.study_to_rerun(Path(source))
    return None
