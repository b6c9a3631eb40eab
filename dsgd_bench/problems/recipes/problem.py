"""The models of the image recipes, with their initialization and augmentation.

ResNet-50  as in P. Goyal et al., "Accurate, large minibatch SGD: training ImageNet in
           1 hour", arXiv:1706.02677, which the SGP paper follows: every block starts as
           the identity, and the last layer with a standard deviation of 0.01
ResNet-20  as in K. He et al., arXiv:1512.03385, section 4.2
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import nn

from dsgd_bench.arrays import Device
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import torch_models
from dsgd_bench.problems.pytorch import large_models
from dsgd_bench.problems.pytorch.adapter import TorchProblem
from dsgd_bench.problems.pytorch.buffers import ModuleBuffers
from dsgd_bench.problems.pytorch.loader import seed_generators
from dsgd_bench.problems.pytorch.precision import (
    autocast_dtype,
    describe_mixed_precision,
)
from dsgd_bench.problems.pytorch.task import Task
from dsgd_bench.problems.pytorch.user_code import UserCode
from dsgd_bench.problems.pytorch.workload import Workload
from dsgd_bench.problems.pytorch.workload_task import WorkloadTask
from dsgd_bench.problems.recipes import transforms
from dsgd_bench.problems.recipes.image_sets import ImageData, ImageSet

EVALUATION_BATCH = 64

Color = tuple[float, float, float]


@dataclass(frozen=True)
class Recipe:
    """A network and the preparation of its images.

    Attributes
    ----------
    network : callable
        Returns the initialized network for a width and a number of classes.
    width, side : int
        Channels of the first stage, and side of the images in pixels.
    augment, crop : Transform
        Applied to training images and to validation images.
    mean, std : tuple of float
        Statistics of each color, for values from 0 to 1.
    """

    network: Callable[[int, int], nn.Module]
    width: int
    side: int
    augment: transforms.Transform
    crop: transforms.Transform
    mean: Color
    std: Color

    def resized(self, side: int, width: int) -> "Recipe":
        """Return the recipe with those of the two sizes that are not 0."""
        return replace(self, side=side or self.side, width=width or self.width)


def _resnet50(width: int, classes: int) -> nn.Module:
    network = large_models.resnet50(width, classes)
    for layer in network.modules():
        if isinstance(layer, nn.Conv2d):
            nn.init.kaiming_normal_(layer.weight, mode="fan_out")
        elif isinstance(layer, nn.Linear):
            nn.init.normal_(layer.weight, std=0.01)
        elif isinstance(layer, large_models.Bottleneck):
            *_, scale, _ = layer.residual.parameters()  # of the last batch norm
            nn.init.zeros_(scale)
    return network


def _resnet20(width: int, classes: int) -> nn.Module:
    network = torch_models.resnet20((3,), classes, width)
    for layer in network.modules():
        if isinstance(layer, nn.Conv2d | nn.Linear):
            nn.init.kaiming_normal_(layer.weight)
    return network


RECIPES = {
    "resnet50": Recipe(
        _resnet50,
        width=64,
        side=224,
        augment=transforms.random_resized_crop,
        crop=transforms.center_crop,
        mean=(0.485, 0.456, 0.406),
        std=(0.229, 0.224, 0.225),
    ),
    "resnet20": Recipe(
        _resnet20,
        width=16,
        side=32,
        augment=transforms.padded_crop,
        crop=transforms.central_square,
        mean=(0.4914, 0.4822, 0.4465),
        std=(0.247, 0.243, 0.261),
    ),
}


class ImageClassifier(nn.Module):
    """A network on images of bytes, which are a quarter as much to move as floats.

    With `channels_last`, the images and hence all feature maps have that layout. The
    weights keep theirs, so that the model vector is the same in every precision.
    """

    mean: torch.Tensor
    std: torch.Tensor

    def __init__(
        self, recipe: Recipe, classes: int, *, channels_last: bool = False
    ) -> None:
        super().__init__()
        self._channels_last = channels_last
        self.register_buffer("mean", 255 * torch.tensor(recipe.mean).view(3, 1, 1))
        self.register_buffer("std", 255 * torch.tensor(recipe.std).view(3, 1, 1))
        self.network = recipe.network(recipe.width, classes)

    def forward(self, images: torch.Tensor) -> torch.Tensor:
        """Return the class scores of images of shape (batch, 3, side, side)."""
        if self._channels_last:
            images = images.contiguous(memory_format=torch.channels_last)
        scores: torch.Tensor = self.network((images - self.mean) / self.std)
        return scores


@dataclass(frozen=True)
class ImageDataset:
    """A map-style dataset of transformed images and their labels."""

    images: ImageSet
    transform: transforms.Transform
    side: int

    def __len__(self) -> int:
        return len(self.images.labels)

    def __getitem__(self, index: int) -> tuple[torch.Tensor, int]:
        pixels = np.asarray(self.transform(self.images.image(index), self.side))
        channels_first = pixels.transpose(2, 0, 1).copy()
        return torch.from_numpy(channels_first), int(self.images.labels[index])


def accuracy(scores: torch.Tensor, labels: torch.Tensor) -> float:
    """Return the top-1 accuracy of a batch."""
    return int((scores.argmax(1) == labels).sum()) / len(labels)


def image_workload(
    recipe: Recipe, data: ImageData, model: nn.Module | None = None
) -> tuple[Workload, UserCode]:
    """Return the workload of a recipe; a loader process needs no model."""
    workload = Workload(
        model or nn.Identity(),
        train=ImageDataset(data.train, recipe.augment, recipe.side),
        validation=ImageDataset(data.validation, recipe.crop, recipe.side),
        loss=nn.functional.cross_entropy,
        metric=accuracy,
        metric_name="accuracy",
        evaluation_batch=EVALUATION_BATCH,
        labels=data.train.labels,
    )
    return workload, UserCode("images", "", key="kind")


class ImageProblem(TorchProblem):
    """A recipe as a `Problem`, whose module is trusted, so that it plans quickly."""

    def __init__(
        self,
        recipe: Recipe,
        data: ImageData,
        seed: int,
        dtype: np.dtype[Any],
        device: Device,
    ) -> None:
        self._recipe, self._data, self.mixed_precision = recipe, data, ""
        if device.precision == "mixed":
            if (autocast := autocast_dtype("mixed")) != torch.bfloat16:
                raise ConfigError(
                    "compute.precision mixed needs a GPU with bfloat16 to train, "
                    "because the loss is not scaled for float16: use float32"
                )
            self.mixed_precision = describe_mixed_precision(autocast, has_images=True)
        super().__init__("images", None, seed=seed, dtype=dtype, device=device)
        self.data_bytes = data.train.nbytes + data.validation.nbytes

    def _build_task(self, *_: object) -> Task:
        seed_generators(self._seed)
        model = ImageClassifier(
            self._recipe, self._data.classes, channels_last=bool(self.mixed_precision)
        )
        source = partial(image_workload, self._recipe, self._data)
        return WorkloadTask(*source(model), self._placement, source)

    def _probe(self) -> bool:
        self._buffers = ModuleBuffers(self._module)
        with self._context.on_stream():
            self._buffers.classify(lambda _: None)  # it has only those of batch norm
        return True
