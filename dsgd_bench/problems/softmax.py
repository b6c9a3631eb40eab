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
    TotalsRule,
)
from dsgd_bench.problems.mlp import MLP
from dsgd_bench.spec.ranges import ClassCount, NonNegativeFloat, PositiveInt


class Softmax(MLP):
    """Softmax regression, or linear regression; see `Problem` for the methods.

    The other settings are those of `dsgd_bench.problems.mlp.MLP`.

    Parameters
    ----------
    seed : int
        Seed of generated data. The initial model is always zero.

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
        totals: TotalsRule = "auto",
        encoding: str = "utf-8",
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
            totals=totals,
            encoding=encoding,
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
