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
from dsgd_bench.problems.layers import Builder, Maps, Network, Normalization, team

JUDGED = 128
"""Images evaluated at a time."""

STATISTICS = 16
"""Training batches used to estimate batch normalization statistics for evaluation."""


class Pictures(Batch):
    """A network for one batch size, with buffers for flat images and augmentation."""

    def __init__(self, network: Network, builder: Builder, features: int) -> None:
        super().__init__(network, builder)
        xp, moves = builder.device.xp, (3, builder.count)
        self.rows = builder.rows(features)
        self.drawn: NDArray[np.int64] = np.zeros(moves, np.int64)
        self.moves: NDArray[np.int64] = xp.zeros(moves, np.int64)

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
        found, self._shape = pictures.load(
            data, size, seed=setup.seed, dtype=dtype_of(setup.dtype), folder=folder
        )
        self._classes = found.classes
        self._augmented = augmentation
        self._statistics: list[tuple[Array, Array]] = []
        super().__init__(found, setup)

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: Ready | None = None,
    ) -> float:
        """Write the mean gradient over `indices` into `out`; return the mean loss."""
        with team().alone():
            return super().gradient(x, indices, out, ready)

    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        """Compute each model's training loss and held-out accuracy; see `Problem`.

        Models are evaluated one at a time. Each needs its own batch normalization
        statistics, and compute dominates, so reusing cached images would gain nothing.
        """
        found: list[Evaluation] = []
        with team().alone():
            for x in models:
                self._take_statistics(x)
                found += super().evaluate([x], sample)
        return found

    def _batch(self, count: int, device: Host | None = None) -> Pictures:
        builder = Builder(count, device or self._device, self.dtype, self._precision)
        return Pictures(self.build(builder), builder, self._data.inputs.shape[1])

    def _load(self, batch: Batch, indices: NDArray[np.intp]) -> None:
        super()._load(batch, indices)
        if self._augmented:
            batch = cast(Pictures, batch)
            pictures.draw_moves(self._seed, indices, batch.drawn)
            arrays.load(batch.drawn, batch.moves)

    def _fetch(self, batch: Batch) -> None:
        batch = cast(Pictures, batch)
        gather(self._inputs, batch.indices, batch.rows)
        gather(self._labels, batch.indices, batch.network.labels)
        if not self._augmented:
            pictures.place(batch.rows, batch.inputs.pixels)
        elif arrays.on_gpu(batch.rows):
            on_maps().place_pictures(batch.rows, batch.moves, batch.inputs)
        else:
            pictures.place(batch.rows, batch.inputs.pixels, batch.moves)

    def _enter(self, network: Network, rows: Array) -> None:
        pictures.place(rows, cast(Maps, network.inputs).pixels)

    @np.errstate(over="ignore", invalid="ignore")
    def _take_statistics(self, x: Array) -> None:
        """Estimate the batch normalization statistics at `x` from training data.

        The mean is the average of the batch means. The variance is computed over all
        the images together, as if they formed one batch.
        """
        if not _normalizations(self._first):
            return
        count = min(self.chunk, self.samples)
        network = self._batch(count).network
        layers = _normalizations(network)
        self._statistics = [
            (np.zeros_like(layer.mean), np.zeros_like(layer.mean)) for layer in layers
        ]
        starts = range(0, min(STATISTICS * count, self.samples - count + 1), count)
        for start in starts:
            self._enter(network, self._inputs[start : start + count])
            network.forward(x)
            for layer, (mean, square) in zip(layers, self._statistics, strict=True):
                np.add(mean, layer.mean, out=mean)
                np.add(square, layer.variance + layer.mean**2, out=square)
        for mean, square in self._statistics:
            np.divide(mean, len(starts), out=mean)
            np.divide(square, len(starts), out=square)
            np.subtract(square, mean**2, out=square)

    def _network(self, count: int) -> Network:
        """Return a network that uses the statistics from `_take_statistics`."""
        network = super()._network(count)
        layers = _normalizations(network)
        for layer, (mean, variance) in zip(layers, self._statistics, strict=True):
            layer.mean[...] = mean
            layer.variance[...] = variance
            layer.learned = False
        return network


def _normalizations(network: Network) -> list[Normalization]:
    return [unit for unit in network.units if isinstance(unit, Normalization)]
