"""Binary logistic regression, a convex problem with a linear model.

Formula   f(x) = mean over samples of log(1 + exp(-y (a . w + b))) + (c/2) ||x||^2
Model     x = (w, b), one flat vector of features + 1 elements
Data      inputs a; labels y = -1 for the first of two classes, +1 for the second
Start     x = 0, where f = log 2
Optimum   no closed form; unique for c > 0, where f is strongly convex. The curvature
          is at most L = c + (largest eigenvalue of the mean of (a, 1)(a, 1)^T) / 4,
          so gradient descent is stable for lr < 2 / L
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.arrays import HOST, Array, Device, Scratch, axpy, to_host
from dsgd_bench.arrays.layers import gather
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.base import (
    Evaluation,
    ProblemExtras,
    ReadyCallback,
    check_at_least,
    parse_dtype,
)
from dsgd_bench.problems.classifier import EVALUATION_SAMPLES
from dsgd_bench.problems.data import GeneratedSize, LabeledData, load
from dsgd_bench.problems.datafiles.settings import (
    ColumnNames,
    DecimalMark,
    FileSettings,
    Header,
    Scaling,
    Separator,
    TotalsRule,
)
from dsgd_bench.problems.sampling import draw_subsample, summarize_losses
from dsgd_bench.spec.ranges import NonNegativeFloat, PositiveInt


@dataclass(frozen=True)
class _LogisticWorkspace:
    """Buffers for one batch size: the inputs and several per-sample scalars."""

    indices: NDArray[np.int64]
    inputs: Array
    signs: Array
    margins: Array
    losses: Array


class Logistic(ProblemExtras):
    """Logistic regression between two classes; see `Problem` for the methods.

    The other settings are those of `dsgd_bench.problems.mlp.MLP`.

    Parameters
    ----------
    file : str
        Path of a CSV, Parquet, NumPy or LIBSVM file with two classes.
    data : str
        Data set used without `file`: ``"digits"`` (even vs. odd) or ``"generated"``;
        see `dsgd_bench.problems.data`.
    regularization : float
        L2 regularization coefficient c, applied to the weights and the bias.
    seed : int
        Seed of generated data. The initial model is always zero.
    device : Device
        Device that computes gradients. Evaluation runs on the host.

    Raises
    ------
    ConfigError
        If a setting is invalid, or the data are missing or corrupt.
    """

    def __init__(  # noqa: PLR0913 (every setting is an argument)
        self,
        *,
        file: str = "",
        label: str = "",
        drop: ColumnNames = (),
        scaling: Scaling = "auto",
        separator: Separator = "",
        decimal: DecimalMark = "auto",
        header: Header = "auto",
        categorical: ColumnNames = (),
        totals: TotalsRule = "auto",
        encoding: str = "utf-8",
        data: str = "digits",
        regularization: NonNegativeFloat = 1e-4,
        samples: PositiveInt = GeneratedSize.samples,
        features: PositiveInt = GeneratedSize.features,
        seed: int = 0,
        dtype: str = "float32",
        device: Device = HOST,
    ) -> None:
        check_at_least(0, regularization=regularization)
        if data not in ("digits", "generated"):
            raise ConfigError(
                f"problem setting data is {data!r} for logistic; use one of: digits, "
                "generated; for a file with two classes, replace problem.data by "
                "problem.file; or use the problem softmax"
            )
        self.dtype = parse_dtype(dtype)
        classes = 2 if data == "generated" else GeneratedSize.classes
        size = GeneratedSize(samples, features, classes)
        settings = FileSettings(
            label,
            tuple(drop),
            "auto",
            scaling,
            separator,
            decimal,
            header,
            tuple(categorical),
            totals,
            encoding,
        )
        dataset = load(
            data, size, seed=seed, dtype=self.dtype, file=file, settings=settings
        )
        self.preprocessing = dataset.preprocessing
        self._data = _binarize_labels(dataset, file)
        self._signs: Array = (2 * self._data.labels - 1).astype(self.dtype)
        self.samples, features = self._data.inputs.shape
        self.held: int | None = len(self._data.held_inputs)
        self.evaluates_validation_loss = False
        self.data_bytes = self._data.nbytes + self._signs.nbytes
        self.labels: NDArray[np.int64] | None = self._data.labels
        self.optimum: float | None = None
        self.dimension = features + 1
        self.shapes = ((self.dimension,),)
        self._regularization, self.sample_seed = regularization, seed
        self._device = device
        self._device_data = self._data.inputs, self._signs
        if device.kind != "cpu":
            self._device_data = device.put(self._data.inputs), device.put(self._signs)
        self._scratch = Scratch(device.xp.empty(self.dimension, self.dtype))
        self._workspaces: dict[int, _LogisticWorkspace] = {}

    def initial(self) -> Array:
        """Return the initial model, all zeros, as a new array."""
        return self._device.put(np.zeros(self.dimension, self.dtype))

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Write the mean gradient over `indices` into `out`; return the mean loss."""
        workspace = self._workspace(len(indices))
        arrays.copy_from_host(np.asarray(indices, np.int64), workspace.indices)
        gather(self._device_data[0], workspace.indices, workspace.inputs)
        gather(self._device_data[1], workspace.indices, workspace.signs)
        z = workspace.margins
        np.matmul(workspace.inputs, x[:-1], out=z)
        z += x[-1]
        z *= workspace.signs
        np.negative(z, out=workspace.losses)
        np.logaddexp(0, workspace.losses, out=workspace.losses)
        loss = float(workspace.losses.mean(dtype=np.float64))
        # df/dscore = -y sigmoid(-z), and log sigmoid(-z) = -log(1 + exp(z))
        np.logaddexp(0, z, out=z)
        np.negative(z, out=z)
        np.exp(z, out=z)
        z *= workspace.signs
        z /= -len(z)
        np.matmul(z, workspace.inputs, out=out[:-1])
        out[-1] = z.sum()
        if self._regularization > 0:
            axpy(self._regularization, x, out, self._scratch)  # out <- out + c x
        if ready is not None:
            ready(slice(0, self.dimension))
        return loss + self._penalty(x)

    # exp(-margin) underflows to zero for large margins, which is harmless.
    @np.errstate(over="ignore", invalid="ignore", under="ignore")
    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        """Compute each model's training loss and held-out accuracy; see `Problem`."""
        data, inputs, signs = self._data, self._data.inputs, self._signs
        subsample = draw_subsample(self.samples, sample, self.sample_seed)
        if subsample is not None:
            inputs, signs = inputs[subsample], signs[subsample]
        losses = np.empty((len(models), len(inputs)))
        correct = np.empty((len(models), len(data.held_labels)), bool)
        on_host = [to_host(x) for x in models]
        for k, part, scores in _scores(on_host, inputs):
            np.logaddexp(0, -signs[part] * scores, out=losses[k, part])
        held_losses = np.full(correct.shape, np.nan)
        for k, part, scores in _scores(on_host, data.held_inputs):
            if self.evaluates_validation_loss:
                margins = (2 * data.held_labels[part] - 1) * scores
                held_losses[k, part] = np.logaddexp(0, -margins)
            correct[k, part] = (scores > 0) == data.held_labels[part]
        penalties = [self._penalty(x) for x in on_host]
        return summarize_losses(
            losses,
            self.samples,
            penalties,
            correct.mean(axis=1).tolist(),
            held_losses.mean(axis=1).tolist(),
        )

    def _penalty(self, x: Array) -> float:
        return 0.5 * self._regularization * float(np.dot(x, x))

    def _workspace(self, batch: int) -> _LogisticWorkspace:
        if batch not in self._workspaces:
            xp = self._device.xp
            self._workspaces[batch] = _LogisticWorkspace(
                xp.zeros(batch, np.int64),
                xp.empty((batch, self.dimension - 1), self.dtype),
                *(xp.empty(batch, self.dtype) for _ in range(3)),
            )
        return self._workspaces[batch]


def _scores(
    models: Sequence[Array], inputs: Array
) -> Iterator[tuple[int, slice, Array]]:
    """Yield (model index, sample slice, logits) for one chunk of samples at a time."""
    for start in range(0, len(inputs), EVALUATION_SAMPLES):
        part = slice(start, start + EVALUATION_SAMPLES)
        for k, x in enumerate(models):
            yield k, part, inputs[part] @ x[:-1] + x[-1]


def _binarize_labels(data: LabeledData, file: str) -> LabeledData:
    """Return data with labels 0 and 1, reducing built-in labels to their parity."""
    if data.classes == 2:
        return data
    if data.regression:
        raise ConfigError(
            f"{file} has many distinct labels, or labels that are not integers, but "
            "the problem logistic needs two classes; use softmax or mlp for regression"
        )
    if file:
        raise ConfigError(
            f"{file} has {data.classes} classes, but the problem logistic needs "
            "two; use softmax, which reads the same file"
        )
    return replace(
        data, labels=data.labels % 2, held_labels=data.held_labels % 2, classes=2
    )
