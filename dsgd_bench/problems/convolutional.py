"""Base class of convolutional image classifiers."""

from collections.abc import Sequence
from typing import cast

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.arrays import Array, Device
from dsgd_bench.arrays.layers import conv_kernels, gather
from dsgd_bench.problems import images
from dsgd_bench.problems.base import Evaluation, ReadyCallback, parse_dtype
from dsgd_bench.problems.classifier import BatchNetwork, Classifier, ClassifierSettings
from dsgd_bench.problems.data import GeneratedSize
from dsgd_bench.problems.layers import (
    FeatureMaps,
    NetworkBuilder,
    SequentialNetwork,
    shared_pool,
)
from dsgd_bench.problems.sharing import Team

EVALUATION_IMAGES = 128
"""Images evaluated at a time."""


class ImageBatchNetwork(BatchNetwork):
    """A network for one batch size, with buffers for flat images and augmentation."""

    def __init__(
        self, network: SequentialNetwork, builder: NetworkBuilder, features: int
    ) -> None:
        super().__init__(network, builder)
        xp, shape = builder.device.xp, (3, builder.count)
        self.rows = builder.rows(features)
        self.host_transforms: NDArray[np.int64] = np.zeros(shape, np.int64)
        self.transforms: NDArray[np.int64] = xp.zeros(shape, np.int64)

    @property
    def inputs(self) -> FeatureMaps:
        """Input feature maps of the first layer."""
        return cast(FeatureMaps, self.network.inputs)


class ConvClassifier(Classifier):
    """A convolutional network trained on images; see `Problem` for the methods.

    Parameters
    ----------
    data : str
        A key of `images.IMAGE_SHAPES`.
    folder : str
        Folder of the published data sets.
    size : GeneratedSize
        Number of samples and classes of generated data.
    augmentation : bool
        Whether each training image is randomly shifted and flipped. Evaluation uses
        the unmodified images.
    normalization : bool
        Whether each channel is standardized.

    Raises
    ------
    ConfigError
        If a setting is invalid, or the data are missing or corrupt.
    """

    chunk = EVALUATION_IMAGES

    def __init__(
        self,
        data: str,
        folder: str,
        size: GeneratedSize,
        augmentation: bool,
        setup: ClassifierSettings,
        *,
        normalization: bool = False,
    ) -> None:
        dataset, self._shape = images.load(
            data,
            size,
            seed=setup.seed,
            dtype=parse_dtype(setup.dtype),
            folder=folder,
            normalization=normalization,
        )
        self._classes = dataset.classes
        self._augmented = augmentation
        super().__init__(dataset, setup)

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Write the mean gradient over `indices` into `out`; return the mean loss."""
        with shared_pool().single_threaded_blas():
            return super().gradient(x, indices, out, ready)

    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        with shared_pool().single_threaded_blas():
            return super().evaluate(models, sample)

    def evaluate_shared(
        self, x: Array, sample: int, team: Team, validation_sample: int = 0
    ) -> Evaluation:
        with shared_pool().single_threaded_blas():
            return super().evaluate_shared(x, sample, team, validation_sample)

    def _build_batch(
        self, count: int, device: Device | None = None
    ) -> ImageBatchNetwork:
        builder = NetworkBuilder(
            count, device or self._device, self.dtype, self._precision
        )
        return ImageBatchNetwork(
            self.build(builder), builder, self._data.inputs.shape[1]
        )

    def _load_indices(self, batch: BatchNetwork, indices: NDArray[np.intp]) -> None:
        super()._load_indices(batch, indices)
        if self._augmented:
            batch = cast(ImageBatchNetwork, batch)
            images.draw_transforms(self._seed, indices, batch.host_transforms)
            arrays.copy_from_host(batch.host_transforms, batch.transforms)

    def _gather_batch(self, batch: BatchNetwork) -> None:
        batch = cast(ImageBatchNetwork, batch)
        gather(self._inputs, batch.indices, batch.rows)
        gather(self._labels, batch.indices, batch.network.labels)
        if not self._augmented:
            images.copy_to_maps(batch.rows, batch.inputs.pixels)
        elif arrays.on_gpu(batch.rows):
            conv_kernels().copy_augmented(batch.rows, batch.transforms, batch.inputs)
        else:
            images.copy_to_maps(batch.rows, batch.inputs.pixels, batch.transforms)

    def _set_inputs(self, network: SequentialNetwork, rows: Array) -> None:
        images.copy_to_maps(rows, cast(FeatureMaps, network.inputs).pixels)
