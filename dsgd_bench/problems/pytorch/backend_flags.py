"""PyTorch's process-wide flags for TF32 and for deterministic cuDNN kernels.

Every trial sets the flags from its study, and a user's file may override them. A file
is imported once per process, at a time that depends on the launcher. The flags that its
import sets are therefore recorded, and applied again for each of its trials.
"""

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache
from typing import Any

import torch

from dsgd_bench.plugins import loader

HAS_FP32_PRECISION = hasattr(torch.backends, "fp32_precision")
"""Whether PyTorch has the ``fp32_precision`` flags of version 2.9."""


@dataclass(frozen=True)
class BackendFlags:
    """The values of the flags, which default to those of a study in float32.

    Attributes
    ----------
    matmul : str or None
        The argument of `torch.set_float32_matmul_precision`; None if it was never set.
    cudnn_tf32, deterministic : bool
        Whether cuDNN may use TF32, and whether it uses only deterministic kernels.
    """

    matmul: str | None = None
    cudnn_tf32: bool = False
    deterministic: bool = True


_overrides: dict[object, dict[str, Any]] = {}
"""The fields of `BackendFlags` that each user's file sets, by the file's project."""


def load_recording_flags(name: str) -> Any:
    """Return `loader.load` of a name, and record the flags that its import sets."""
    project = loader.running(name)
    if project in _overrides:
        return loader.load(name)
    earlier, defaults = _read_flags(), BackendFlags(_find_script_matmul())
    overrides = {}
    _write_flags(defaults)
    try:
        loaded = loader.load(name)
        for key, value in vars(_read_flags()).items():
            if value != getattr(defaults, key):
                overrides[key] = value
    finally:
        _write_flags(replace(earlier, **overrides))
    _overrides[project] = overrides
    return loaded


def configure_flags(precision: str, name: str) -> None:
    """Set the flags for ``compute.precision`` and for any user's function `name`."""
    overrides = {}
    if ":" in name or loader.is_pinned(name):
        load_recording_flags(name)
        overrides = _overrides[loader.running(name)]
    flags = BackendFlags(_find_script_matmul())
    if precision == "tf32":
        flags = BackendFlags(flags.matmul or "high", cudnn_tf32=True)
    _write_flags(replace(flags, **overrides))


def allow_tf32(allowed: bool) -> None:
    """Enable or disable TF32 in GPU matrix multiplications and convolutions."""
    _find_script_matmul()
    matmul = "high" if allowed else "highest"
    _write_flags(replace(_read_flags(), matmul=matmul, cudnn_tf32=allowed))


def uses_tf32() -> bool:
    """Return whether matrix multiplications may use TF32."""
    return _read_flags().matmul in ("high", "medium")


@contextmanager
def exact_kernels() -> Iterator[None]:
    """Use deterministic kernels without TF32, and then restore the script's flags."""
    earlier, cudnn = _read_flags(), torch.backends.cudnn
    autotunes, cudnn.benchmark = cudnn.benchmark, False
    _write_flags(BackendFlags())
    try:
        yield
    finally:
        _write_flags(earlier)
        cudnn.benchmark = autotunes


@cache  # later calls would see the values that this module has written
def _find_script_matmul() -> str | None:
    """Return a reduced precision that the user's own script has set, if any."""
    matmul = _read_flags().matmul
    return None if matmul == "highest" else matmul


def _read_flags() -> BackendFlags:
    cudnn: Any = torch.backends.cudnn
    if not HAS_FP32_PRECISION:
        precision = torch.get_float32_matmul_precision()
        matmul = None if precision == "highest" else precision
        return BackendFlags(matmul, cudnn.allow_tf32, cudnn.deterministic)
    # The older flags cannot be read once the user has set a newer one.
    names = {"ieee": "highest", "tf32": "high"}
    matmul = names.get(torch.backends.cuda.matmul.fp32_precision)
    mkldnn: Any = torch.backends.mkldnn
    if matmul == "high" and mkldnn.matmul.fp32_precision == "bf16":
        matmul = "medium"
    uses_tf32 = cudnn.conv.fp32_precision == "tf32"
    return BackendFlags(matmul, uses_tf32, cudnn.deterministic)


def _write_flags(flags: BackendFlags) -> None:
    """Set the older flags, which also set the newer ones; the compiler reads them."""
    backends: Any = torch.backends
    with warnings.catch_warnings(action="ignore"):
        if HAS_FP32_PRECISION:  # other flags inherit these two
            backends.fp32_precision = backends.cudnn.fp32_precision = "none"
        torch.set_float32_matmul_precision(flags.matmul or "highest")
        if HAS_FP32_PRECISION and flags.matmul is None:
            backends.cuda.matmul.fp32_precision = "none"
        backends.cudnn.allow_tf32 = flags.cudnn_tf32
        backends.cudnn.deterministic = flags.deterministic
