"""The state of a script's model that a pickle loses, or that a trial would reset."""

import gc
from typing import Any

import torch

from dsgd_bench.problems.pytorch.ddp_buckets import find_bucket_lengths
from dsgd_bench.problems.pytorch.precision import classify_messages
from dsgd_bench.problems.pytorch.script_objects import traits
from dsgd_bench.pytorch.offer import pickler

TENSOR_HOOKS = {
    "_backward_hooks": "register_hook",
    "_post_accumulate_grad_hooks": "register_post_accumulate_grad_hook",
}
"""The attribute that holds a tensor's hooks -> the method that adds one."""

CHANNELS_LAST = {4: torch.channels_last, 5: torch.channels_last_3d}
"""The layouts, by the number of dimensions."""


def read(model: torch.nn.Module) -> dict[str, Any]:
    """Return the entries of an offer's file from which `restore` works."""
    compiled, hooks = [], []
    for layer in model.modules():
        call = vars(layer).get("_compiled_call_impl")
        if (options := pickler.read_compile_options(call)) is not None:
            compiled.append((layer, options))
    for parameter in model.parameters():
        for attribute, method in TENSOR_HOOKS.items():
            table = getattr(parameter, attribute) or {}
            hooks += [(parameter, method, hook) for hook in table.values()]
    script = traits.ScriptTraits(
        messages=classify_messages(model),
        bucket_lengths=find_bucket_lengths(model),
        autotunes=torch.backends.cudnn.benchmark,
        uses_gpu=torch.cuda.is_initialized(),
    )
    return {
        "compiled": compiled,
        "hooks": hooks,
        "channels_last": list(filter(_is_channels_last, model.modules())),
        "traits": script._asdict(),
    }


def restore(model: torch.nn.Module, content: dict[str, Any]) -> None:
    """Complete a loaded model; a file of format 1 has only ``compiled``."""
    for parameter, method, hook in content.get("hooks", ()):
        getattr(parameter, method)(hook)
    # A trial's weights are contiguous views, so the input must select the layout.
    for layer in content.get("channels_last", ()):
        layer.register_forward_pre_hook(_convert_to_channels_last)
    vars(model)[traits.ATTRIBUTE] = content.get("traits", {})
    for layer, options in content["compiled"]:
        layer.compile(**options)


def find_wrapper(model: Any) -> Any:
    """Return the DDP around a model, which holds its hook and buckets, or the model."""
    for each in gc.get_objects():  # a module does not know what contains it
        is_ddp = issubclass(type(each), torch.nn.parallel.DistributedDataParallel)
        if is_ddp and getattr(each, "module", each) is model:
            return each
    return model


def freeze_layers(model: Any) -> None:
    """Keep the script's layers, such as BatchNorm, in evaluation mode if they are.

    A whole model or backbone in that mode awaits the loop's ``model.train()``.
    """
    is_training = isinstance(model, torch.nn.Module) and model.training
    for parent in model.modules() if is_training else ():
        for layer in parent.children():
            is_norm = getattr(layer, "track_running_stats", False)
            is_single = parent.training and (is_norm or not list(layer.children()))
            is_fixed = is_norm and not any(p.requires_grad for p in layer.parameters())
            if not layer.training and (is_single or is_fixed):
                # This accepts any arguments, and its pickle names none of our files.
                vars(layer)["train"] = "".format


def _is_channels_last(layer: torch.nn.Module) -> bool:
    weight = dict(layer.named_parameters(recurse=False)).get("weight")
    if weight is None or weight.ndim not in CHANNELS_LAST:
        return False
    # With one channel or one pixel, a weight counts as contiguous in both layouts.
    return bool(weight.stride(1) == 1 and weight.stride(-1) == weight.shape[1])


def _convert_to_channels_last(_layer: Any, inputs: tuple[Any, ...]) -> tuple[Any, ...]:
    if inputs and torch.is_tensor(inputs[0]) and inputs[0].ndim in CHANNELS_LAST:
        return inputs[0].to(memory_format=CHANNELS_LAST[inputs[0].ndim]), *inputs[1:]
    return inputs
