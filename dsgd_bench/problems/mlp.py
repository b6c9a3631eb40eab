"""Multilayer perceptron (MLP) for classification or regression.

Formula   h_0 = input;  h_k = max(0, h_{k-1} W_k + b_k);  scores = h_{L-1} W_L + b_L
          f(x) = mean over samples of -log softmax(scores)[label] + (c / 2) ||x||^2
          or, for regression, mean of (score - target)^2 + (c / 2) ||x||^2
Model     x = (W_1, b_1, ..., W_L, b_L), one flat vector; W_k has shape (in, out)
Start     W_k normal with variance 2 / in, b_k = 0 (K. He et al., "Delving deep into
          rectifiers", ICCV 2015, section 2.2)
Optimum   unknown; the loss is not convex

With `batch_norm`, each hidden layer is normalized before its ReLU, and its gamma and
beta follow its W and b in the model.
"""

from collections.abc import Sequence
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import HOST, Array, Device
from dsgd_bench.problems.base import ReadyCallback, check_at_least, parse_dtype
from dsgd_bench.problems.catalog import DEFAULT_FOLDER
from dsgd_bench.problems.classifier import Classifier, ClassifierSettings
from dsgd_bench.problems.data import GeneratedSize, LabeledData, load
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
from dsgd_bench.problems.layers import (
    Dense,
    DenseBatchNorm,
    Layer,
    NetworkBuilder,
    SequentialNetwork,
    stacked,
)
from dsgd_bench.problems.layers.network import RegressionNetwork
from dsgd_bench.spec.ranges import (
    ClassCount,
    LayerWidths,
    NonNegativeFloat,
    PositiveInt,
    SmallPositiveInt,
)


class Perceptron(Classifier):
    """The network of `MLP`, on data that are already loaded."""

    def __init__(
        self,
        dataset: LabeledData,
        setup: ClassifierSettings,
        hidden: Sequence[int],
        *,
        batch_norm: bool = False,
        slices: int = 1,
    ) -> None:
        self._widths = [dataset.inputs.shape[1], *hidden, dataset.classes]
        self._batch_norm = batch_norm
        super().__init__(dataset, setup)
        self._slices = min(slices, self.dimension)

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Write the mean gradient over `indices` into `out`; return the mean loss."""
        if ready is None or self._slices == 1:
            return super().gradient(x, indices, out, ready)
        loss = super().gradient(x, indices, out)
        ends = (self.dimension * k // self._slices for k in range(self._slices, -1, -1))
        for stop, start in pairwise(ends):
            ready(slice(start, stop))
        return loss

    def build(self, builder: NetworkBuilder) -> SequentialNetwork:
        values = [builder.rows(width) for width in self._widths]
        last = len(values) - 1
        grads = {k: builder.rows(self._widths[k]) for k in range(1, last)}
        grads[last] = values[last]  # the logits are overwritten by their gradient
        layers: list[Layer] = []
        for k, (n, m) in enumerate(pairwise(self._widths)):
            is_hidden = k + 1 < last
            is_normalized = is_hidden and self._batch_norm
            out, grad_out = values[k + 1], grads[k + 1]
            linear = builder.rows(m) if is_normalized else out
            dense = Dense(
                values[k],
                linear,
                builder.part((n, m), (m,)),
                grad_out=linear if is_normalized else grad_out,
                grad_in=grads.get(k),  # the input gradient is not needed
                relu=is_hidden and not is_normalized,
                precision=builder.precision,
            )
            layers.append(dense)
            if is_normalized:
                part = builder.part((m,), (m,))
                layers.append(DenseBatchNorm(linear, out, grad_out, part))
        network = RegressionNetwork if self._data.regression else SequentialNetwork
        return network(builder, layers, values[0], values[-1])

    def least_batch(self) -> int:
        """Return the fewest samples; batch norm maps a single one to a constant."""
        return 2 if self._batch_norm else 1

    def gradients(
        self, models: Array, batches: NDArray[np.intp], out: Array
    ) -> NDArray[np.float64]:
        """Compute `gradient` for each row of `models`; see `base.Stackable`."""
        if self._batch_norm:
            return np.array(list(map(self.gradient, models, batches, out)))
        return self._stack_gradients(models, batches, out)

    def _stack_gradients(
        self,
        models: Array,
        batches: NDArray[np.intp],
        out: Array,
        weights: Array | None = None,
    ) -> NDArray[np.float64]:
        inputs, labels = self._inputs.take(batches, 0), self._labels[batches]
        losses = stacked.gradients(
            self._widths, models, inputs, labels, out, weights=weights
        )
        if c := self._regularization:
            out += c * models
            losses += 0.5 * c * np.vecdot(models, models).astype(np.float64)
        return losses


class MLP(Perceptron):
    """A multilayer perceptron; see `Problem` for the methods.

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
        the numbers of `file` unless it is a LIBSVM file. ``"trimmed"`` also leaves out
        a regression's rows with extreme values.
    separator : str
        Character between the cells of a CSV `file`. The default is to detect it.
    decimal : str
        Decimal mark of `file`: ``"."``, ``","``, or ``"auto"`` to detect it.
    header : bool, int or str
        Whether a CSV `file` has a header, the number of its row, or ``"auto"``.
    categorical : tuple of str
        Names of columns of `file` that hold categories, such as numeric codes.
    totals : str
        Whether to ``"keep"`` all rows of `file`, or to ``"drop"`` also one that only
        resembles a total. With ``"auto"``, that row stays and gets a warning.
    encoding : str
        Encoding of a CSV `file`, as Python names it, such as ``"cp1252"``.
    hidden : tuple of int
        Widths of the hidden layers, first to last. May be empty.
    batch_norm : bool
        Whether each hidden layer has batch normalization, over the rank's own batch.
    regularization : float
        L2 regularization coefficient c, applied to weights and biases.
    samples : int
        Number of generated samples.
    features : int
        Number of features of a generated sample.
    classes : int
        Number of classes of generated data.
    slices : int
        If above 1, the gradient is reported ready in this many equal slices instead of
        by layer, so that a simulation overlaps it like that of a deep model.
    recorded : bool
        Whether GPU kernels are captured in a CUDA graph and replayed.
    seed : int
        Seed of the initial model and of generated data.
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
        totals: TotalsRule = "auto",
        encoding: str = "utf-8",
        hidden: LayerWidths = (64,),
        batch_norm: bool = False,
        regularization: NonNegativeFloat = 1e-4,
        samples: PositiveInt = GeneratedSize.samples,
        features: PositiveInt = GeneratedSize.features,
        classes: ClassCount = GeneratedSize.classes,
        slices: SmallPositiveInt = 1,
        recorded: bool = True,
        seed: int = 0,
        dtype: str = "float32",
        device: Device = HOST,
    ) -> None:
        for width in hidden:
            check_at_least(1, hidden=width)
        setup = ClassifierSettings(regularization, seed, dtype, device, recorded)
        size = GeneratedSize(samples, features, classes)
        dataset = load(
            data,
            size,
            seed=seed,
            dtype=parse_dtype(dtype),
            folder=folder,
            file=file,
            settings=FileSettings(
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
            ),
        )
        super().__init__(dataset, setup, hidden, batch_norm=batch_norm, slices=slices)
        self.can_stack_seeds = bool(file) or data != "generated"
