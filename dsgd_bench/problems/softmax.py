"""Softmax (multinomial logistic) regression on labeled data.

Formula   f(x) = mean over samples of -log softmax(input W + b)[label] + (c/2) ||x||^2
Model     x = (W, b), one flat vector; W has shape (features, classes)
Start     x = 0
Optimum   no closed form; unique for c > 0, where f is strongly convex

This is the network of `dsgd_bench.problems.mlp` without hidden layers. With a
continuous target, it is linear regression.
"""

import numpy as np

from dsgd_bench.arrays import HOST, Array, Device
from dsgd_bench.problems.catalog import DEFAULT_FOLDER
from dsgd_bench.problems.data import GeneratedSize
from dsgd_bench.problems.datafiles.settings import (
    ColumnNames,
    DecimalMark,
    Header,
    Scaling,
    Separator,
    Task,
)
from dsgd_bench.problems.mlp import MLP
from dsgd_bench.spec.ranges import ClassCount, NonNegativeFloat, PositiveInt


class Softmax(MLP):
    """Softmax regression, or linear regression; see `Problem` for the methods.

    Parameters
    ----------
    data : str
        ``"digits"``, ``"generated"``, ``"mnist"``, ``"fashion-mnist"`` or
        ``"cifar-10"``; see `dsgd_bench.problems.data`.
    folder : str
        Folder of the published data sets; see `dsgd_bench.problems.catalog`.
    file : str
        Path of a CSV, Parquet, NumPy or LIBSVM file to use instead of `data`.
    label : str
        Name of the label column of `file`. The default is the last column.
    drop : tuple of str
        Names of columns of `file` to ignore, such as identifiers.
    task : str
        ``"classification"``, ``"regression"`` (mean squared error), or ``"auto"`` to
        infer the task from the labels of `file`.
    scaling : str
        ``"standard"`` (mean 0 and variance 1), ``"none"``, or ``"auto"`` to standardize
        the numbers of `file` unless it is a LIBSVM file. ``"trimmed"`` also leaves the
        rows with extreme values out of a regression.
    separator : str
        Character between the cells of a CSV `file`. The default is to detect it.
    decimal : str
        Decimal mark of `file`: ``"."``, ``","``, or ``"auto"`` to detect it.
    header : bool, int or str
        Whether a CSV `file` has a header, the number of its row, or ``"auto"``.
    categorical : tuple of str
        Names of columns of `file` that hold categories, such as numeric codes.
    regularization : float
        L2 regularization coefficient c, applied to weights and biases.
    samples : int
        Number of generated samples.
    features : int
        Number of features of a generated sample.
    classes : int
        Number of classes of generated data.
    recorded : bool
        Whether GPU kernels are captured in a CUDA graph and replayed.
    seed : int
        Seed of generated data. The initial model is always zero.
    dtype : str
        ``"float32"`` or ``"float64"``.
    device : Device
        Compute device.

    Raises
    ------
    ConfigError
        If a setting is invalid, or the data are missing or corrupt.
    """

    def __init__(  # noqa: PLR0913 (every setting is an argument)
        self,
        *,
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
        regularization: NonNegativeFloat = 1e-4,
        samples: PositiveInt = GeneratedSize.samples,
        features: PositiveInt = GeneratedSize.features,
        classes: ClassCount = GeneratedSize.classes,
        recorded: bool = True,
        seed: int = 0,
        dtype: str = "float32",
        device: Device = HOST,
    ) -> None:
        super().__init__(
            data=data,
            folder=folder,
            file=file,
            label=label,
            drop=drop,
            task=task,
            scaling=scaling,
            separator=separator,
            decimal=decimal,
            header=header,
            categorical=categorical,
            hidden=(),
            regularization=regularization,
            samples=samples,
            features=features,
            classes=classes,
            recorded=recorded,
            seed=seed,
            dtype=dtype,
            device=device,
        )

    def initial(self) -> Array:
        """Return the initial model, all zeros, as a new array."""
        return self._device.put(np.zeros(self.dimension, self.dtype))
