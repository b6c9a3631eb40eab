"""The ``torch`` problem kind, which trains any PyTorch module.

PyTorch is imported only when the problem is built, so reading studies and running
other problems do not require it.
"""

from dsgd_bench.arrays import HOST, Host
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import text
from dsgd_bench.problems.base import Problem, dtype_of
from dsgd_bench.problems.catalog import FOLDER
from dsgd_bench.problems.data import Size, check_effect, load
from dsgd_bench.spec.ranges import Classes, Count, Few, Widths

LENGTH = 32
"""Default sequence length of text samples, in bytes."""


def torch_module(  # noqa: PLR0913 (every setting is an argument)
    *,
    module: str = "mlp",
    shape: Widths = (),
    data: str = "digits",
    folder: str = FOLDER,
    file: str = "",
    length: Few = LENGTH,
    samples: Count = Size.samples,
    features: Count = Size.features,
    classes: Classes = Size.classes,
    seed: int = 0,
    dtype: str = "float32",
    device: Host = HOST,
) -> Problem:
    """Classification, or a language model, by a PyTorch module; see `Problem`.

    Parameters
    ----------
    module : str
        A name from `dsgd_bench.problems.torch_models`, or a function or class that
        returns a module, as ``"package.module:name"`` or ``"file.py:name"``. If it has
        parameters named ``shape`` or ``classes``, it receives them from the data.
    shape : tuple of int
        Shape of one sample, such as (3, 32, 32). Samples are flat by default.
    data : str
        ``"digits"``, ``"generated"``, ``"mnist"``, ``"fashion-mnist"`` or
        ``"cifar-10"`` (see `dsgd_bench.problems.data`), or ``"text"`` for next-byte
        prediction (see `dsgd_bench.problems.text`).
    folder : str
        Folder of the published data sets; see `dsgd_bench.problems.catalog`.
    file : str
        Path of a LIBSVM file to use instead of `data`. With ``"text"``, the path of a
        UTF-8 text, which defaults to Python's built-in documentation.
    length : int
        Sequence length of text samples, in bytes.
    samples, features, classes : int
        Size of generated data.
    seed : int
        Seed of the initial model, generated data and the module's random numbers.
    dtype : str
        ``"float32"`` or ``"float64"``. The parameters are converted to this type.
    device : Host
        Device that stores the module, data, model and gradient.

    Raises
    ------
    ConfigError
        If PyTorch is missing, the module cannot be built or used, or the settings or
        data are invalid as in `dsgd_bench.problems.mlp`.
    """
    numpy_dtype = dtype_of(dtype)
    try:
        from dsgd_bench.problems import torch_problem
    except (ImportError, OSError) as error:  # OSError: a shared library is missing
        raise ConfigError(
            "problem.kind = 'torch' needs PyTorch, which cannot be loaded "
            f"({error}): pip install 'dsgd-bench[torch]', or choose another problem"
        ) from None
    size = Size(samples, features, classes)
    if data == "text":
        check_effect(data, size, folder, file="")
        dataset = text.load(file, length)
    elif length != LENGTH:
        raise ConfigError(
            "problem setting length applies only to text data: remove it, or set "
            "data = 'text'"
        )
    else:
        dataset = load(
            data, size, seed=seed, dtype=numpy_dtype, folder=folder, file=file
        )
    return torch_problem.TorchProblem(
        module, dataset, shape=shape, seed=seed, dtype=numpy_dtype, device=device
    )
