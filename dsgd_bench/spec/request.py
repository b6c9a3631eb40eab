"""The request: everything that a command or a Python function says about a study.

`study.resolution.resolve` turns it into trials, and `api.execution.execute` runs them.
"""

from collections.abc import Mapping
from os import PathLike
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypeAlias

from msgspec import Struct

from dsgd_bench.spec.trial import Study

AnyStudy: TypeAlias = Study | str | PathLike[str] | Mapping[str, Any]
"""Any source that `read_study` accepts, including a `Study` that it returned."""

Command = Literal["run", "simulate", "submit", "plan", "tune", "status"]

STUDY_KEYS = {
    "--nodes": "study.nodes",
    "--algorithms": "axes.algorithms",
    "--slowdowns": "axes.slowdowns",
    "--parameters": "compute.parameters",
    "--gradient-time": "compute.seconds",
    "--workload": "problem.workload",
    "--batch": "problem.batch",
    "--critical-batch": "problem.critical_batch",
    "--optimizer": "optimizer.kind",
    "--precision": "compute.precision",
    "--add": "benchmark.add",
}
"""The key of each `Option` in a study that trains."""

BENCHMARK_KEYS = {
    "--nodes": "study.nodes",
    "--size": "benchmark.size",
    "--parameters": "problem.dimension",
    "--trainable-parameters": "problem.dimension",
    "--gradient-time": "compute.seconds",
    "--workload": "problem.workload",
    "--batch": "problem.batch",
    "--critical-batch": "benchmark.critical_batch",
    "--samples": "benchmark.samples",
    "--tokens": "benchmark.tokens",
    "--global-batch": "benchmark.global_batch",
    "--optimizer": "benchmark.optimizer",
    "--precision": "compute.precision",
    "--add": "benchmark.add",
}
"""The key of each `Option` in the standard benchmark."""


class Option(NamedTuple):
    """An option whose study key depends on the study, with all its values so far."""

    flag: str
    values: list[Any]


class ClusterOptions(Struct, frozen=True, kw_only=True):
    """The machine file, and the options that replace its values.

    Attributes
    ----------
    seed : int or None
        Seed of the simulator's scheduler.
    on_cpu : bool
        Whether simulated transfers take CPU time from the gradients.
    """

    machine: str | PathLike[str] | None = None
    profile: str | PathLike[str] | None = None
    gpus_per_node: int | None = None
    bandwidth: float | None = None
    transport: Literal["auto", "shared", "mpi"] | None = None
    seed: int | None = None
    on_cpu: bool = False


class PlanOptions(Struct, frozen=True, kw_only=True):
    """The options that add runs to a study's plan."""

    confirms: bool = False
    max_repeats: int = 0
    tunes: bool = False
    reruns_disturbed: bool = False


class Request(Struct, frozen=True, kw_only=True):
    """A study with its changes, the cluster, and what to do with them.

    Attributes
    ----------
    changes : tuple of str or Option
        Overrides as for ``--set``, and options, as typed; the last one wins.
    ranks : tuple of int
        The sizes of ``--ranks``, which select among a study's or replace them.
    trials : Path or None
        A file that lists the trials to run.
    is_part : bool
        Whether its sizes add to those of earlier commands in the results folder.
    processes : int or None
        Number of parallel simulations; None fits them to this host.
    line : str
        The command as typed; empty if it is unknown.
    is_call : bool
        Whether it comes from Python.
    """

    command: Command
    study: AnyStudy
    changes: tuple[str | Option, ...] = ()
    ranks: tuple[int, ...] = ()
    trials: Path | None = None
    cluster: ClusterOptions = ClusterOptions()
    plan: PlanOptions = PlanOptions()
    results: Path = Path("results")
    is_part: bool = False
    processes: int | None = None
    shows_progress: bool = True
    line: str = ""
    is_call: bool = False

    @property
    def options(self) -> dict[str, list[Any]]:
        """The last values of each `Option`, by flag."""
        return dict(change for change in self.changes if isinstance(change, Option))
