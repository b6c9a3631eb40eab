"""Construction of the PyTorch optimizers and schedulers that a study names.

A plug-in is an optimizer class, or a function that receives the trainable parameters as
(name, parameter) pairs, ``lr`` and the options, and returns one or several optimizers.
Built-in problems name their parameters "0", "1" and so on. A scheduler can be a plug-in
``make(optimizer, **options)``, which ``LambdaLR`` needs.
"""

import inspect
import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import torch
from torch.optim import Optimizer, lr_scheduler

from dsgd_bench.arrays import Array
from dsgd_bench.config.rate_scaling import DECAY_FACTOR, MUON, MUON_DEFAULTS
from dsgd_bench.errors import ConfigError, DsgdError
from dsgd_bench.plugins import loader
from dsgd_bench.problems import Problem
from dsgd_bench.problems.base import extras_of
from dsgd_bench.problems.pytorch.memory import as_tensor
from dsgd_bench.spec import schema
from dsgd_bench.spec.trial import WORKLOAD_OPTIMIZER, OptimizerSpec, ScheduleSpec
from dsgd_bench.spec.tuning import Family

Parameters = dict[str, torch.nn.Parameter]

ADAM_CLASSES = ("Adam", "AdamW", "Adamax", "NAdam", "RAdam")
"""The classes of ``torch.optim`` that, with their subclasses, are Adam's family."""


def named_parameters(problem: Problem, x: Array) -> Parameters:
    """Return parameters that view `x`, named as in the module or else by position."""
    trained = _trained_parameters(problem)
    names = list(trained) or [str(index) for index in range(len(problem.shapes))]
    parts = as_tensor(x).split([math.prod(shape) for shape in problem.shapes])
    parameters = {}
    for name, part, shape in zip(names, parts, problem.shapes, strict=True):
        parameters[name] = torch.nn.Parameter(part.view(shape))
        if name in trained:  # an optimizer may read marks such as _no_weight_decay
            vars(parameters[name]).update(vars(trained[name]))
    return parameters


def _module_of(problem: Problem) -> torch.nn.Module:
    """Return a PyTorch problem's module, and an empty module for other problems."""
    module = getattr(problem, "module", None)
    return module if isinstance(module, torch.nn.Module) else torch.nn.Module()


def _trained_parameters(problem: Problem) -> Parameters:
    named = _module_of(problem).named_parameters()
    return {name: parameter for name, parameter in named if parameter.requires_grad}


def build_optimizers(
    spec: OptimizerSpec, problem: Problem, parameters: Parameters
) -> list[Optimizer]:
    """Return optimizers that together update each of `parameters` once.

    Raises
    ------
    ConfigError
        If the class or function does not exist, rejects its options, or fails.
    """
    build = _find_optimizer(spec.kind, problem)
    options = dict(spec.options)
    decay_factor = options.pop(DECAY_FACTOR, 1)
    options = _checked_options(build, options, "optimizer") | {"lr": spec.lr}
    built: Any
    takes_names = not inspect.isclass(build)
    with user_errors("optimizer", spec.kind), loader.running(spec.kind):
        if spec.kind == MUON:
            built = _muon_with_adamw(problem, parameters, options)
        elif takes_names:
            built = build(list(parameters.items()), **options)
        else:
            built = build(list(parameters.values()), **options)
    optimizers = list(built) if isinstance(built, list | tuple) else [built]
    if not all(isinstance(optimizer, Optimizer) for optimizer in optimizers):
        raise ConfigError(
            f"optimizer.kind {spec.kind} returns {built!r:.60}: return a "
            "torch.optim.Optimizer, or a list of them"
        )
    owned = [id(p) for o in optimizers for g in o.param_groups for p in g["params"]]
    for name, parameter in parameters.items():
        if (count := owned.count(id(parameter))) != 1:
            raise ConfigError(
                f"optimizer.kind {spec.kind} puts parameter {name} in {count} "
                "optimizers: put every parameter in exactly one"
            )
    for optimizer in optimizers if decay_factor != 1 else ():
        for group in optimizer.param_groups:
            if _decouples_decay(optimizer, group):
                group["weight_decay"] *= decay_factor
    return optimizers


def find_family(spec: OptimizerSpec, problem: Problem) -> Family:
    """Return `OptimizerSpec.family`, or raise as `build_optimizers` does."""
    parameters = named_parameters(problem, problem.initial())
    optimizers = build_optimizers(spec, problem, parameters)
    classes = tuple(getattr(torch.optim, name) for name in ADAM_CLASSES)
    if not all(isinstance(optimizer, classes) for optimizer in optimizers):
        return ""
    for optimizer in optimizers:
        if any(_decouples_decay(optimizer, x) for x in optimizer.param_groups):
            return "adamw"
    return "adam"


def _decouples_decay(optimizer: Optimizer, group: Mapping[str, Any]) -> bool:
    is_adamw = isinstance(optimizer, torch.optim.AdamW)
    return is_adamw or bool(group.get("decoupled_weight_decay"))


def _muon_with_adamw(
    problem: Problem, parameters: Parameters, options: Mapping[str, Any]
) -> list[Optimizer]:
    """Return Muon for the matrices except embeddings, and AdamW for the rest."""
    modules = _module_of(problem).modules()
    kinds = torch.nn.Embedding, torch.nn.EmbeddingBag
    tables = {id(module.weight) for module in modules if isinstance(module, kinds)}
    embeddings = {n for n, p in _trained_parameters(problem).items() if id(p) in tables}
    matrices: list[torch.nn.Parameter] = []
    others: list[torch.nn.Parameter] = []
    for name, parameter in parameters.items():
        is_matrix = parameter.ndim == 2 and name not in embeddings
        (matrices if is_matrix else others).append(parameter)
    if not matrices:
        raise ConfigError(
            "optimizer.kind torch.optim.Muon updates weight matrices, but this problem "
            "has none: choose another optimizer, or a problem such as mlp"
        )
    muon = torch.optim.Muon(matrices, **{**MUON_DEFAULTS, **options})
    shared = {key: muon.defaults[key] for key in ("lr", "weight_decay")}
    return [muon, torch.optim.AdamW(others, **shared)] if others else [muon]


def build_scheduler(spec: ScheduleSpec, optimizer: Optimizer) -> Any:
    """Return the scheduler of one optimizer.

    Raises
    ------
    ConfigError
        If the class or function does not exist, rejects its options, or fails, or if
        the scheduler needs a metric.
    """
    table = "optimizer.schedule"
    build = _find(spec.kind, lr_scheduler, lr_scheduler.LRScheduler, table)
    options = _checked_options(build, spec.options, table)
    with user_errors(table, spec.kind), loader.running(spec.kind):
        scheduler = build(optimizer, **options)
    try:
        inspect.signature(scheduler.step).bind()
    except (AttributeError, TypeError):
        raise ConfigError(
            f"{table}.kind {spec.kind} gives a {type(scheduler).__name__}, which has "
            "no step() without arguments: use a scheduler that needs no metric, since "
            "models are evaluated only after training"
        ) from None
    return scheduler


def _find_optimizer(kind: str, problem: Problem) -> Callable[..., Any]:
    if kind != WORKLOAD_OPTIMIZER:
        return _find(kind, torch.optim, Optimizer, "optimizer")
    recipe: Callable[..., Any] | None = extras_of(problem).workload_settings.recipe
    if recipe is None:
        raise ConfigError(
            "optimizer.kind is workload, but the problem has no optimizer instance: "
            "give one as Workload(..., optimizer=optimizer), or choose another kind"
        )
    return recipe


def _find(kind: str, module: Any, base: type, table: str) -> Callable[..., Any]:
    """Return a plug-in, or the subclass of `base` in `module` that `kind` names."""
    if loader.is_pinned(kind):
        build = loader.load(kind)
        if not callable(build):
            raise ConfigError(
                f"{table}.kind {kind} is a {type(build).__name__}: name a function or "
                "a class"
            )
        return build  # type: ignore[no-any-return]
    classes = {
        name: value
        for name, value in sorted(vars(module).items())
        if inspect.isclass(value) and issubclass(value, base)
        if value is not base and not name.startswith("_")
    }
    name = kind.rpartition(".")[2]
    hint = next((known for known in classes if known.lower() == name.lower()), "")
    schema.check_choice(name, classes, f"{table}.kind {kind}", hint)
    return classes[name]


def _checked_options(
    build: Callable[..., Any], options: Mapping[str, Any], table: str
) -> dict[str, Any]:
    """Return the options as keyword arguments, and reject those that `build` lacks."""
    declared = list(inspect.signature(build).parameters.values())[1:]
    if all(parameter.kind is not parameter.VAR_KEYWORD for parameter in declared):
        known = [parameter.name for parameter in declared if parameter.name != "lr"]
        for key in options:
            schema.check_choice(key, known, f"the key {table}.options.{key}")
    return dict(options)


@contextmanager
def user_errors(table: str, kind: str) -> Iterator[None]:
    """Convert an exception of an optimizer or a scheduler to a `ConfigError`."""
    try:
        yield
    except (DsgdError, MemoryError):
        raise
    except Exception as error:  # it may be the user's code
        raise ConfigError(
            f"{table}.kind {kind} failed with {loader.describe_exception(error)}"
            f"{loader.format_place(error)}; "
            f"correct {table}.options, or choose another kind"
        ) from error
