"""LeNet-5-style convolutional network for image classification.

Formula   two stages of 5 x 5 convolution, 2 x 2 pooling, bias and ReLU; then three
          fully connected layers with ReLU between them; f is as in the mlp problem
Widths    6 and 16 feature maps; then 120, 84 and one output per class
          (Y. LeCun et al., "Gradient-based learning applied to document recognition",
          Proc. IEEE 86(11), 1998, section II.B)
Changes   unlike the original, it uses ReLU and softmax, connects each feature map of
          the second layer to all maps of the first, and zero-pads both convolutions
          to preserve the size, so that any image size works, including 8 x 8 digits
Start     weights normal with variance 2 / fan-in, biases 0
Optimum   unknown; the loss is not convex
"""

import itertools

from dsgd_bench.arrays import HOST, Host
from dsgd_bench.problems.catalog import FOLDER
from dsgd_bench.problems.classifier import Setup
from dsgd_bench.problems.convolutional import Convolutional
from dsgd_bench.problems.data import Size
from dsgd_bench.problems.layers import (
    Builder,
    Dense,
    Flattening,
    Network,
    PooledConvolution,
    Shape,
    Unit,
)
from dsgd_bench.problems.layers.pooling import Kind, check_kind
from dsgd_bench.spec.ranges import Classes, Count, NotNegative

MAPS = (6, 16)
"""Output channels of the two convolutions."""

WIDTHS = (120, 84)
"""Widths of the hidden layers."""

SIZE = 5
"""Height and width of the convolution kernels."""


class LeNet(Convolutional):
    """Image classification by a LeNet-style CNN; see `Problem` for the methods.

    Parameters
    ----------
    data : str
        ``"digits"``, ``"generated"``, ``"mnist"``, ``"fashion-mnist"`` or
        ``"cifar-10"``; see `dsgd_bench.problems.pictures`.
    folder : str
        Folder of the published data sets; see `dsgd_bench.problems.catalog`.
    pooling : str
        ``"max"`` or ``"average"``.
    regularization : float
        L2 regularization coefficient c, applied to weights and biases.
    augmentation : bool
        Whether training images are randomly shifted and flipped.
    samples, classes : int
        Size of generated data, which are 32 x 32 images with three channels.
    recorded : bool
        Whether GPU kernels are captured in a CUDA graph and replayed.
    seed : int
        Seed of the initial model and of generated data.
    dtype : str
        ``"float32"`` or ``"float64"``.
    device : Host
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
        folder: str = FOLDER,
        pooling: Kind = "max",
        regularization: NotNegative = 1e-4,
        augmentation: bool = False,
        samples: Count = Size.samples,
        classes: Classes = Size.classes,
        recorded: bool = True,
        seed: int = 0,
        dtype: str = "float32",
        device: Host = HOST,
    ) -> None:
        check_kind(pooling)
        self._pooling = pooling
        setup = Setup(regularization, seed, dtype, device, recorded)
        size = Size(samples, classes=classes)
        super().__init__(data, folder, size, augmentation, setup)

    def build(self, builder: Builder) -> Network:
        """Build the network for one batch size."""
        inputs = builder.maps(Shape(*self._shape, pad=SIZE // 2))
        conv1 = PooledConvolution(
            builder, inputs, MAPS[0], size=SIZE, kind=self._pooling
        )
        conv2 = PooledConvolution(
            builder,
            conv1.out,
            MAPS[1],
            size=SIZE,
            grad_in=conv1.grad_out,
            kind=self._pooling,
        )
        shape = conv2.out.shape
        widths = [shape.channels * shape.pixels, *WIDTHS, self._classes]
        rows = [builder.rows(width) for width in widths]
        grads = [*(builder.rows(width) for width in widths[:-1]), rows[-1]]
        flat = Flattening(conv2.out, conv2.grad_out, rows[0], grads[0])
        layers: list[Unit] = [conv1, conv2, flat]
        for k, (n, m) in enumerate(itertools.pairwise(widths)):
            dense = Dense(
                rows[k],
                rows[k + 1],
                builder.part((n, m), (m,)),
                grad_out=grads[k + 1],
                grad_in=grads[k],
                relu=k < len(WIDTHS),
                precision=builder.precision,
            )
            layers.append(dense)
        return Network(builder, layers, inputs, rows[-1])
