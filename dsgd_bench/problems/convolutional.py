"""Base class of convolutional image classifiers."""

from collections.abc import Sequence
from typing import cast

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.arrays import Array, Host
from dsgd_bench.arrays.layers import gather, on_maps
from dsgd_bench.problems import pictures
from dsgd_bench.problems.base import Evaluation, Ready, dtype_of
from dsgd_bench.problems.classifier import Batch, Classifier, Setup
from dsgd_bench.problems.data import Size
from dsgd_bench.problems.layers import (
    Builder,
    Maps,
    Network,
    Normalization,
    team,
)

JUDGED = 128
"""Images evaluated at a time."""

STATISTICS = 16
"""Training batches used to estimate batch normalization statistics for evaluation."""


class Pictures(Batch):
    """A network for one batch size, with buffers for flat images and augmentation."""

    def __init__(self, network: Network, builder: Builder, features: int) -> None:
        super().__init__(network, builder)
        xp, shape = builder.device.xp, (3, builder.count)
        self.rows = builder.rows(features)
        self.host_transforms: NDArray[np.int64] = np.zeros(shape, np.int64)
        self.transforms: NDArray[np.int64] = xp.zeros(shape, np.int64)

    @property
    def inputs(self) -> Maps:
        """Input feature maps of the first layer."""
        return cast(Maps, self.network.inputs)


class Convolutional(Classifier):
    """A convolutional network trained on images; see `Problem` for the methods.

    Parameters
    ----------
    data : str
        A key of `pictures.SHAPES`.
    folder : str
        Folder of the published data sets.
    size : Size
        Number of samples and classes of generated data.
    augmentation : bool
        Whether each training image is randomly shifted and flipped. Evaluation uses
        the unmodified images.
    setup : Setup
        Common classifier settings.

    Raises
    ------
    ConfigError
        If a setting is invalid, or the data are missing or corrupt.
    """

    chunk = JUDGED

    def __init__(
        self, data: str, folder: str, size: Size, augmentation: bool, setup: Setup
    ) -> None:
        dataset, self._shape = pictures.load(
            data, size, seed=setup.seed, dtype=dtype_of(setup.dtype), folder=folder
        )
        self._classes = dataset.classes
        self._augmented = augmentation
        self._statistics: list[tuple[Array, Array]] = []
        super().__init__(dataset, setup)

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: Ready | None = None,
    ) -> float:
        """Write the mean gradient over `indices` into `out`; return the mean loss."""
        with team().single_threaded_blas():
            return super().gradient(x, indices, out, ready)

    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        """Compute each model's training loss and held-out accuracy; see `Problem`.

        Models are evaluated one at a time. Each needs its own batch normalization
        statistics, and compute dominates, so reusing cached images would gain nothing.
        """
        evaluations: list[Evaluation] = []
        with team().single_threaded_blas():
            for x in models:
                self._estimate_statistics(x)
                evaluations += super().evaluate([x], sample)
        return evaluations

    def _build_batch(self, count: int, device: Host | None = None) -> Pictures:
        builder = Builder(count, device or self._device, self.dtype, self._precision)
        return Pictures(self.build(builder), builder, self._data.inputs.shape[1])

    def _load_indices(self, batch: Batch, indices: NDArray[np.intp]) -> None:
        super()._load_indices(batch, indices)
        if self._augmented:
            batch = cast(Pictures, batch)
            pictures.draw_moves(self._seed, indices, batch.host_transforms)
            arrays.load(batch.host_transforms, batch.transforms)

    def _gather_batch(self, batch: Batch) -> None:
        batch = cast(Pictures, batch)
        gather(self._inputs, batch.indices, batch.rows)
        gather(self._labels, batch.indices, batch.network.labels)
        if not self._augmented:
            pictures.place(batch.rows, batch.inputs.pixels)
        elif arrays.on_gpu(batch.rows):
            on_maps().copy_augmented(batch.rows, batch.transforms, batch.inputs)
        else:
            pictures.place(batch.rows, batch.inputs.pixels, batch.transforms)

    def _set_inputs(self, network: Network, rows: Array) -> None:
        pictures.place(rows, cast(Maps, network.inputs).pixels)

    @np.errstate(over="ignore", invalid="ignore")
    def _estimate_statistics(self, x: Array) -> None:
        """Estimate the batch normalization statistics at `x` from training data.

        The mean is the average of the batch means. The variance is computed over all
        the images together, as if they formed one batch.
        """
        if not _batch_norms(self._template_network):
            return
        count = min(self.chunk, self.samples)
        network = self._build_batch(count).network
        layers = _batch_norms(network)
        self._statistics = [
            (np.zeros_like(layer.mean), np.zeros_like(layer.mean)) for layer in layers
        ]
        starts = range(0, min(STATISTICS * count, self.samples - count + 1), count)
        for start in starts:
            self._set_inputs(network, self._inputs[start : start + count])
            network.forward(x)
            for layer, (mean, square) in zip(layers, self._statistics, strict=True):
                np.add(mean, layer.mean, out=mean)
                np.add(square, layer.variance + layer.mean**2, out=square)
        for mean, square in self._statistics:
            np.divide(mean, len(starts), out=mean)
            np.divide(square, len(starts), out=square)
            np.subtract(square, mean**2, out=square)

    def _evaluation_network(self, count: int) -> Network:
        """Return a network that uses the statistics from `_estimate_statistics`."""
        network = super()._evaluation_network(count)
        layers = _batch_norms(network)
        for layer, (mean, variance) in zip(layers, self._statistics, strict=True):
            layer.mean[...] = mean
            layer.variance[...] = variance
            layer.training = False
        return network


def _batch_norms(network: Network) -> list[Normalization]:
    return [layer for layer in network.layers if isinstance(layer, Normalization)]
