"""``--critical-batch`` in a sweep, which replaces the digits by the diluted digits."""

import argparse
from collections.abc import Collection
from typing import Any

from dsgd_bench.errors import ConfigError

KIND = "diluted-digits"

SHARED_KEYS = {"batch", "dtype", "shards", "recorded", "critical_batch", "model_batch"}
"""The keys of [problem] that the diluted digits accept."""


def imply_flag(arguments: argparse.Namespace, tables: dict[str, Any]) -> set[str]:
    """Return the option if ``--set`` gives the sweep's digits a critical batch."""
    keys = {change.partition("=")[0].strip() for change in arguments.set}
    is_set = "problem.critical_batch" in keys and "problem.kind" not in keys
    return {"--critical-batch"} if is_set and _is_plain_sweep(tables) else set()


def describe_plain_batch(
    tables: dict[str, Any], flags: Collection[str], keys: Collection[str]
) -> list[str]:
    """Return a note if ``--batch`` changes the batch of the sweep's digits."""
    changed = {key for key in keys if key.startswith("problem")}
    if "--batch" in flags and changed == {"problem.batch"} and _is_plain_sweep(tables):
        return ["--batch is the digits' own: for your model's, add --critical-batch"]
    return []


def selects_stand_in(
    arguments: argparse.Namespace, tables: dict[str, Any], flags: Collection[str]
) -> bool:
    """Return whether ``--batch`` describes a model for which the digits stand in.

    `flags` are the options that describe the model.

    Raises
    ------
    ConfigError
        If ``--critical-batch`` does not suit the study or the other options.
    """
    from dsgd_bench.config import sweep
    from dsgd_bench.config.cells import protocols

    if not {"--critical-batch", "--batch"} & set(flags):
        return False
    written = [change for change in arguments.set if type(change) is str]
    relevant = ("problem", "optimizer", "tune")
    tables = sweep.override(tables, [x for x in written if x.startswith(relevant)])
    problem = tables.get("problem")
    problem = problem if isinstance(problem, dict) else {}
    is_diluted = problem.get("kind") == KIND
    if "--critical-batch" not in flags:
        return is_diluted and "--workload" not in flags
    settings = dict(sweep.leaves(tables))
    protocol = protocols.find_name(settings.get(("tune", "reuse")))
    if not (protocol and protocol.diluted_version):
        raise ConfigError(
            f"--critical-batch does not apply to {arguments.study}: name the study "
            "standard or sweep, or a new copy of them"
        )
    if "--workload" in flags or not (is_diluted or _has_digits(problem)):
        raise ConfigError(
            "--critical-batch applies to the sweep's digits, but this study trains "
            "another model or table, which has its real critical batch: remove the "
            "option"
        )
    optimizers = arguments.shorthands.get("--optimizer")
    if (optimizers or [settings.get(("optimizer", "kind"), "sgd")]) != ["sgd"]:
        raise ConfigError(
            "the digits have the --critical-batch only with SGD: remove the other "
            "optimizer, or train your model with --workload instead"
        )
    if "--batch" not in flags and "model_batch" not in problem:
        raise ConfigError(
            "--critical-batch needs your model's batch per rank in the same unit: add "
            "it, as in --batch 32"
        )
    return True


def _is_plain_sweep(tables: dict[str, Any]) -> bool:
    """Return whether a study has the protocol and the digits of the shipped sweep."""
    from dsgd_bench.config.cells.protocols import SHIPPED

    problem, tune = tables.get("problem"), tables.get("tune")
    if not (isinstance(problem, dict) and isinstance(tune, dict)):
        return False
    return tune.get("reuse") == SHIPPED.name and _has_digits(problem)


def _has_digits(problem: dict[str, Any]) -> bool:
    """Return whether a [problem] table has the model and the data of the sweep."""
    from dsgd_bench.config.cells.protocols import SHIPPED

    given = {"data": "digits"} | problem
    keys = (given.keys() | SHIPPED.problem.keys()) - SHARED_KEYS
    return all(given.get(key) == SHIPPED.problem.get(key) for key in keys)
