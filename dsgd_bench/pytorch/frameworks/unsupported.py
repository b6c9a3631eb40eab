"""Rejection of the models, optimizers and parallelism that adapters cannot honor."""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from types import ModuleType

import torch

from dsgd_bench.errors import ConfigError
from dsgd_bench.pytorch.frameworks.balanced import loaders
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.optimizer import DistributedOptimizer

DEEPSPEED, FSDP, MEGATRON = "DeepSpeed", "the framework's FSDP", "Megatron-LM"
MODEL_PARALLEL = "tensor, context or sharded parallelism"
COMM_HOOK = "a DDP communication hook"

LAUNCH_VARIABLES = {
    DEEPSPEED: "ACCELERATE_USE_DEEPSPEED",
    FSDP: "ACCELERATE_USE_FSDP",
    MEGATRON: "ACCELERATE_USE_MEGATRON_LM",
    MODEL_PARALLEL: "ACCELERATE_USE_PARALLELISM_CONFIG",
}
"""The variables through which ``accelerate launch`` selects a kind of parallelism."""

TESTED_MAJOR_VERSIONS = {"lightning": "2", "transformers": "5"}


def warn_of_untested_version(framework: ModuleType) -> None:
    """Warn once per job if a framework has a major version that was never tested."""
    name, version = framework.__name__, framework.__version__
    tested = TESTED_MAJOR_VERSIONS[name]
    if version.partition(".")[0] != tested and world.get_rank() == 0:
        world.warn_once(
            f"{name} {version} is untested, and the adapter uses private members of "
            f"version {tested}: check the results, or install '{name}=={tested}.*'"
        )


def reject_parallelism(kind: str, where: str) -> ConfigError:
    """Return the error for a `kind` of parallelism, which `where` has selected."""
    remedy = "remove it"
    if kind == FSDP:
        remedy += ", or use fully_shard within each worker in a loop of your own"
    elif kind == COMM_HOOK:
        remedy += ", and choose an algorithm such as powersgd"
    return ConfigError(
        f"{where} selects {kind}, which would synchronize the ranks in place of the "
        f"algorithm: {remedy}"
    )


def check_options(options: Mapping[str, object], kinds: Mapping[str, str]) -> None:
    """Raise `ConfigError` if an option of `kinds`, or the launcher, selects one."""
    for name, kind in kinds.items():
        if options.get(name):
            raise reject_parallelism(kind, f"the argument {name}")
    for kind, variable in LAUNCH_VARIABLES.items():
        if os.environ.get(variable, "").lower() == "true":
            raise reject_parallelism(kind, f"{variable}, from accelerate's config,")


def keyword_error(adapter: object, name: str) -> ConfigError:
    """Return the error for a keyword argument that an adapter does not take."""
    remedy = (
        "if it is an option of the algorithm or of DistributedOptimizer, pass "
        f'settings={{"{name}": ...}}; otherwise correct or remove it'
    )
    if name == "sampler":
        remedy = "pass balance=True"
    elif name in loaders.KEYS:
        remedy = f'pass balance={{"{name}": ...}}'
    return ConfigError(f"{type(adapter).__name__} has no argument {name}: {remedy}")


@contextmanager
def explaining_keywords(adapter: object, names: Iterable[str]) -> Iterator[None]:
    """Raise `keyword_error` if a framework's constructor rejects one of `names`.

    Signatures cannot tell in advance, since a subclass may consume any keyword.
    """
    try:
        yield
    except TypeError as error:
        for name in names:
            if f"unexpected keyword argument '{name}'" in str(error):
                raise keyword_error(adapter, name) from None
        raise


def check_model(model: torch.nn.Module) -> None:
    """Raise `ConfigError` if the framework could not save the whole model on rank 0."""
    for name, parameter in model.named_parameters():
        if hasattr(parameter, "device_mesh"):
            raise ConfigError(
                f"parameter {name} is a DTensor, but the adapters support neither FSDP "
                "nor tensor parallelism: pass a plain model, or use fully_shard within "
                "each worker in a loop of your own"
            )


def check_optimizer(optimizer: object) -> None:
    """Raise `ConfigError` for a wrapper, or an optimizer that swaps the weights."""
    if isinstance(optimizer, DistributedOptimizer):
        raise ConfigError(
            "the optimizer is already a DistributedOptimizer: pass the plain one, "
            "which the adapter wraps"
        )
    if callable(getattr(optimizer, "eval", None)):
        raise ConfigError(
            f"{type(optimizer).__name__} evaluates weights of its own, which differ "
            "between the ranks: use an optimizer without train() and eval()"
        )


def second_optimizer_error() -> ConfigError:
    """Return the error for a script with several optimizers."""
    return ConfigError(
        "the script has several optimizers, but an adapter supports one: use parameter "
        "groups, or DistributedOptimizer in a loop of your own"
    )
