"""Consistency of plug-ins across processes: same data, initial model and graph."""

import hashlib
import zlib
from collections.abc import Callable
from typing import Any

import msgspec

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.graphs import Graph
from dsgd_bench.plugins import loader
from dsgd_bench.problems import Problem
from dsgd_bench.problems.base import extras_of
from dsgd_bench.problems.fingerprint import (
    Fingerprint,
    fingerprint,
    first_difference,
    summaries_match,
)
from dsgd_bench.problems.plugin import PluginProblem
from dsgd_bench.problems.registry import runs_users_torch_code
from dsgd_bench.spec.samples import SampleFingerprint
from dsgd_bench.spec.trial import Trial

REMEDY = (
    "seed every random number generator, as in np.random.default_rng(seed), create it "
    "inside the plug-in's class or function, and do not depend on the clock, the host "
    "or the order of a set"
)

Fingerprints = dict[str, Fingerprint]
"""Subject of an error message, such as ``"problem Line@3fa2c17b"`` -> fingerprint."""


def graph_fingerprints(trial: Trial) -> Fingerprints:
    """Return the fingerprints of the plug-in graphs of a trial."""
    spec = trial.algorithm
    graphs = ALGORITHMS[spec.kind].graphs(spec.settings, trial.ranks).values()
    return {
        f"graph {graph.name}": {"edges": [[0.0, _edge_checksum(graph)]]}
        for graph in graphs
        if loader.is_pinned(graph.name.partition(":")[0])
    }


def problem_fingerprints(trial: Trial, problem: Problem) -> Fingerprints:
    """Return the fingerprint of the problem of a trial."""
    return {f"problem {trial.problem.kind}": fingerprint(problem, trial.problem.batch)}


def _edge_checksum(graph: Graph) -> float:
    edges = [[list(map(int, targets)) for targets in phase] for phase in graph.phases]
    return float(zlib.crc32(repr(edges).encode()))


def mismatch(first: Fingerprints, second: Fingerprints, where: str) -> str:
    """Return an error message if two processes disagree, else an empty string."""
    for subject, parts in first.items():
        if part := first_difference(parts, second[subject]):
            return f"{subject} has different {part} {where}: {REMEDY}"
    return ""


def check_ranks_agree(trial: Trial, problem: Problem, fabric: Fabric) -> None:
    """Compare the problem and the plug-in graphs of all ranks; collective.

    Raises
    ------
    ConfigError
        On every rank, if any rank differs from rank 0.
    """
    local = problem_fingerprints(trial, problem) | graph_fingerprints(trial)
    first = fabric.gather(local if fabric.rank == 0 else None)[0]
    message = mismatch(first, local, f"on ranks 0 and {fabric.rank}")
    if message := fabric.agree(
        message, lambda messages: next(filter(None, messages), "")
    ):
        raise ConfigError(message)


def fingerprint_samples(
    trial: Trial, problem: Problem, gather: Callable[[Any], list[Any]]
) -> SampleFingerprint | None:
    """Return the fingerprint of a problem that the user's code builds; collective.

    Ranks that differ are not an error, because other processors may decode or resize
    an image differently.
    """
    spec = trial.problem
    if not (loader.is_pinned(spec.kind) or runs_users_torch_code(spec)):
        return None
    identity = [spec.kind, spec.settings, spec.dtype, trial.seed]
    identity += [file.sha256 for file in trial.inputs if file.section == "problem"]
    summaries = [[0.0, float(problem.samples), float(problem.dimension)]]
    if isinstance(problem, PluginProblem):  # its samples show only in gradients
        identity.append(spec.batch)
        with problem.preserve_state():
            summaries += fingerprint(problem, spec.batch)["data"]
    else:
        summaries += extras_of(problem).first_samples
        identity.append(len(summaries) > 1)  # a benchmark reads none
    ranks = gather(summaries)
    return SampleFingerprint(
        hashlib.sha256(msgspec.json.encode(identity, order="sorted")).hexdigest()[:16],
        problem.dimension,
        [(norm, first, second) for norm, first, second in ranks[0]],
        ranks_differ=not all(summaries_match(ranks[0], other) for other in ranks),
    )
