"""The ``synthetic`` problem kind: a large PyTorch model on one fixed, random batch.

It measures throughput, so the data teach nothing. PyTorch is imported only when the
problem is built.
"""

from typing import Literal

from dsgd_bench.arrays import HOST, Device
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.base import Problem, parse_dtype
from dsgd_bench.spec.ranges import LargePositiveInt, SmallPositiveInt


def make_synthetic_problem(
    *,
    model: Literal["resnet50", "transformer"] = "resnet50",
    shrink: SmallPositiveInt = 1,
    samples: LargePositiveInt = 65_536,
    seed: int = 0,
    dtype: str = "float32",
    device: Device = HOST,
) -> Problem:
    """ResNet-50 or a transformer of 1.3 billion parameters on random data, in PyTorch.

    Parameters
    ----------
    model : str
        ``"resnet50"`` for images of 224 x 224 pixels, or ``"transformer"`` for
        sequences of 512 tokens.
    shrink : int
        Divisor of the model's widths and of a sample's extent, for quick tests.
    samples : int
        Number of samples that count as one epoch.
    seed : int
        Seed of the initial model and of the data.
    dtype : str
        ``"float32"`` or ``"float64"``.
    device : Device
        Device that stores the model and computes the gradients.

    Raises
    ------
    ConfigError
        If PyTorch is missing.
    """
    try:
        from dsgd_bench.problems.pytorch import large_models, synthetic
    except (ImportError, OSError) as error:  # OSError: a shared library is missing
        raise ConfigError(
            f"problem.kind = 'synthetic' needs PyTorch, which cannot be loaded "
            f"({error}): pip install torch, or choose another problem"
        ) from None
    architecture = large_models.ARCHITECTURES[model](shrink)
    return synthetic.SyntheticProblem(
        architecture, samples, seed, parse_dtype(dtype), device
    )


def torch_supports_gpus() -> bool:
    """Return whether PyTorch is installed in a build for GPUs."""
    try:
        from dsgd_bench.problems.pytorch import synthetic
    except (ImportError, OSError):
        return False
    return synthetic.supports_gpus()
