"""The ``torch`` problem kind, which trains any PyTorch module or workload.

PyTorch is imported only when the problem is built, so reading studies and running
other problems do not require it.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from dsgd_bench.arrays import HOST, Device
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import text
from dsgd_bench.problems.base import Problem, parse_dtype
from dsgd_bench.problems.catalog import DEFAULT_FOLDER
from dsgd_bench.problems.data import GeneratedSize, load, reject_unused_settings
from dsgd_bench.problems.datafiles.settings import (
    ColumnNames,
    DecimalMark,
    FileSettings,
    Header,
    Scaling,
    Separator,
    Task,
    TotalsRule,
)
from dsgd_bench.problems.usage import Usage
from dsgd_bench.spec.ranges import (
    ClassCount,
    LayerWidths,
    PositiveInt,
    SmallPositiveInt,
)

DEFAULT_LENGTH = 32
"""Default sequence length of text samples, in bytes."""


def make_torch_problem(  # noqa: PLR0913 (every setting is an argument)
    arguments: Mapping[str, Any] | None = None,
    usage: Usage | None = None,
    *,
    workload: str = "",
    module: str = "mlp",
    shape: LayerWidths = (),
    data: str = "digits",
    folder: str = DEFAULT_FOLDER,
    file: str = "",
    label: str = "",
    drop: ColumnNames = (),
    task: Task = "auto",
    scaling: Scaling = "auto",
    separator: Separator = "",
    decimal: DecimalMark = "auto",
    header: Header = "auto",
    categorical: ColumnNames = (),
    totals: TotalsRule = "auto",
    encoding: str = "utf-8",
    length: SmallPositiveInt = DEFAULT_LENGTH,
    samples: PositiveInt = GeneratedSize.samples,
    features: PositiveInt = GeneratedSize.features,
    classes: ClassCount = GeneratedSize.classes,
    seed: int = 0,
    dtype: str = "float32",
    device: Device = HOST,
) -> Problem:
    """Classification, language modeling or any workload in PyTorch; see `Problem`.

    The other settings are those of `dsgd_bench.problems.mlp.MLP`.

    Parameters
    ----------
    arguments : mapping, optional
        Keyword arguments of the function in `workload` or `module`.
    usage : Usage, optional
        Where and how the module runs.
    workload : str
        A function that returns a model with its own datasets and loss, as
        ``"file.py:name"`` or ``"package.module:name"``. Its keyword arguments replace
        the other settings.
    module : str
        A name from `dsgd_bench.problems.torch_models`, or a function or class that
        returns a module, as ``"package.module:name"`` or ``"file.py:name"``. If it has
        parameters named ``shape`` or ``classes``, it receives them from the data.
        Its other keyword arguments are further settings, and take precedence over
        `separator`, `decimal`, `header`, `categorical`, `totals` and `encoding`.
    shape : tuple of int
        Shape of one sample, such as (3, 32, 32). Samples are flat by default.
    data : str
        ``"digits"``, ``"generated"``, ``"mnist"``, ``"fashion-mnist"`` or
        ``"cifar-10"`` (see `dsgd_bench.problems.data`), or ``"text"`` for next-byte
        prediction (see `dsgd_bench.problems.text`).
    file : str
        Path of a data file to use instead of `data`. With ``"text"``, the path of a
        UTF-8 text, which defaults to Python's built-in documentation.
    length : int
        Sequence length of text samples, in bytes.
    seed : int
        Seed of the initial model, generated data and the module's random numbers.
    dtype : str
        ``"float32"`` or ``"float64"``. The parameters are converted to this type.
    device : Device
        Device that stores the module, data, model and gradient.

    Raises
    ------
    ConfigError
        If PyTorch is missing, the module cannot be built or used, or the settings or
        data are invalid as in `dsgd_bench.problems.mlp`.
    """
    numpy_dtype = parse_dtype(dtype)
    build = partial(
        _import_problem(),
        seed=seed,
        dtype=numpy_dtype,
        device=device,
        arguments=arguments,
        usage=usage,
    )
    if workload:
        return build(workload, None)
    size = GeneratedSize(samples, features, classes)
    settings = FileSettings(
        label,
        tuple(drop),
        task,
        scaling,
        separator,
        decimal,
        header,
        tuple(categorical),
        totals,
        encoding,
    )
    if data == "text":
        reject_unused_settings(data, size, folder, "", settings)
        dataset = text.load(file, length)
    elif length != DEFAULT_LENGTH:
        raise ConfigError(
            "problem setting length applies only to text data: remove it, or set "
            "data = 'text'"
        )
    else:
        dataset = load(
            data,
            size,
            seed=seed,
            dtype=numpy_dtype,
            folder=folder,
            file=file,
            settings=settings,
        )
    return build(module, dataset, shape=shape)


def _import_problem() -> Callable[..., Problem]:
    try:
        from dsgd_bench.problems.pytorch import adapter
    except (ImportError, OSError) as error:  # OSError: a shared library is missing
        raise ConfigError(
            "problem.kind = 'torch' needs PyTorch, which cannot be loaded "
            f"({error}): pip install torch, or choose another problem"
        ) from None
    return adapter.TorchProblem
