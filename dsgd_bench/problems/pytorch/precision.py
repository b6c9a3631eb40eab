"""The settings of PyTorch for each value of ``compute.precision``.

``bfloat16`` and ``float16`` run a forward pass under autocast. ``mixed`` adds the other
settings with which throughputs are published: the channels-last layout, and cuDNN's
autotuning among all its kernels, including those that are not deterministic. Trainable
parameters and gradients stay in float32.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager

import torch


def autocast_dtype(precision: str) -> torch.dtype | None:
    """Return the type of autocast on the current device, or None for no autocast."""
    if precision == "float16":
        return torch.float16
    if precision == "mixed" and not torch.cuda.is_bf16_supported(False):
        return torch.float16
    return torch.bfloat16 if precision in ("bfloat16", "mixed") else None


def find_autocast_weights(
    module: torch.nn.Module, dtype: torch.dtype | None
) -> set[torch.nn.Parameter]:
    """Return the frozen weights that already have autocast's type, `dtype`."""
    linear: set[torch.nn.Parameter] = set()
    others: set[torch.nn.Parameter] = set()
    for layer in module.modules():
        group = linear if isinstance(layer, torch.nn.Linear) else others
        group.update(layer.parameters(recurse=False))
    return {p for p in linear - others if p.dtype == dtype and not p.requires_grad}


def describe_conversion(
    module: torch.nn.Module,
    dtype: torch.dtype,
    unconverted: Collection[torch.nn.Parameter],
) -> str:
    """Return a warning if `move_module` widens any 16-bit weights, or else ``""``.

    `report.answer.training_code` recognizes it in traces by "weights were converted".
    """
    types = {p.dtype for p in module.parameters() if p not in unconverted}
    narrow = " and ".join(sorted(map(str, types & {torch.bfloat16, torch.float16})))
    if not narrow:
        return ""
    return (
        f"The model's {narrow} weights were converted to {dtype}, in which they are"
        " stored and, if trainable, exchanged. To compute in 16 bits, set"
        " compute.precision (--precision). To train like this in your own script, call"
        " model.float()."
    ).replace("torch.", "")


def move_module(
    module: torch.nn.Module,
    device: torch.device,
    dtype: torch.dtype,
    unconverted: Collection[torch.nn.Parameter],
) -> None:
    """Move a module, and convert its tensors except the `unconverted` parameters."""

    def convert(tensor: torch.Tensor) -> torch.Tensor:
        if tensor in unconverted:
            return tensor
        return tensor.to(choose_dtype(tensor, dtype))

    # ``module.to(dtype)`` would discard the imaginary parts of complex tensors.
    module.to(device)
    module._apply(convert)


def choose_dtype(tensor: torch.Tensor, dtype: torch.dtype) -> torch.dtype:
    """Return the type of a tensor in a trial that computes in the real type `dtype`."""
    if tensor.is_complex():
        return dtype.to_complex()
    return dtype if tensor.is_floating_point() else tensor.dtype


def describe_mixed_precision(dtype: torch.dtype | None, *, has_images: bool) -> str:
    """Return the settings of ``mixed`` that affect a model, for the provenance."""
    name = str(dtype).removeprefix("torch.")
    return f"{name}, channels-last, cuDNN autotuning" if has_images else name


class Autotuning:
    """cuDNN's autotuning, limited to batch sizes that are warmed up before the clock.

    cuDNN keeps the kernels that it chose for a shape until the process ends. For other
    batch sizes it chooses by its heuristics, and times no kernels.

    Attributes
    ----------
    batch_sizes : collection of int
        The sizes that are autotuned; none unless the precision is ``mixed``.
    """

    def __init__(self) -> None:
        self.batch_sizes: Collection[int] = ()

    @contextmanager
    def for_batch(self, size: int) -> Iterator[None]:
        """Set cuDNN's flags for one gradient; later trials must not inherit them."""
        if not self.batch_sizes:
            yield
            return
        cudnn = torch.backends.cudnn
        before = cudnn.benchmark, cudnn.deterministic
        cudnn.benchmark, cudnn.deterministic = size in self.batch_sizes, False
        try:
            yield
        finally:
            cudnn.benchmark, cudnn.deterministic = before
