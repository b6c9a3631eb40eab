"""The problem of the reduced large sweep: a narrow ResNet-8 on small real images."""

from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import HOST, Array
from dsgd_bench.problems import catalog, data, formats
from dsgd_bench.problems.classifier import Classifier, ClassifierSettings
from dsgd_bench.problems.resnet20 import ResNet20

TRAINING_IMAGES, TEST_IMAGES = 10_240, 2048
SIDE, POOLING = 7, 4
LOSS_SAMPLES = 256


def shrink(parts: catalog.LabeledImages, count: int) -> tuple[Array, NDArray[np.int64]]:
    """Return the first `count` images, averaged over squares, and their labels."""
    ((pixels, labels),) = parts
    squares = pixels[:count].reshape(count, SIDE, POOLING, SIDE, POOLING)
    images = squares.mean(axis=(2, 4), dtype=np.float32)
    return images.reshape(count, -1), labels[:count].astype(np.int64)


class ResNet8(ResNet20):
    """One block per stage, at half the width, without augmentation."""

    stage_channels = (8, 16, 32)
    blocks_per_stage = 1

    def __init__(self, images: data.LabeledData, setup: ClassifierSettings) -> None:
        self._shape, self._classes = (1, SIDE, SIDE), images.classes
        self._augmented = False
        Classifier.__init__(self, images, setup)


class ReducedResNet:
    """`ResNet8` on a part of Fashion-MNIST, as a plug-in."""

    def __init__(self, *, regularization: float, seed: int = 0) -> None:
        folder = Path(catalog.DEFAULT_FOLDER)
        training, test = catalog.read(catalog.find("fashion-mnist"), folder)
        images = data.LabeledData(
            *shrink(training, TRAINING_IMAGES),
            *shrink(test, TEST_IMAGES),
            formats.CLASSES,
        )
        data.normalize_channels(images, 1)
        setup = ClassifierSettings(regularization, seed, "float32", HOST, False)
        self._network = network = ResNet8(images, setup)
        self.samples, self.dimension = network.samples, network.dimension
        self.initial, self.gradient = network.initial, network.gradient

    def evaluate(self, x: Array) -> tuple[float, float]:
        """Return the training loss and the test accuracy."""
        (result,) = self._network.evaluate([x], LOSS_SAMPLES)
        return result.loss, result.accuracy
