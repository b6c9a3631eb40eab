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

from dsgd_bench.arrays import HOST, Device
from dsgd_bench.problems.catalog import DEFAULT_FOLDER
from dsgd_bench.problems.classifier import ClassifierSettings
from dsgd_bench.problems.convolutional import ConvClassifier
from dsgd_bench.problems.data import GeneratedSize
from dsgd_bench.problems.layers import (
    Dense,
    Flatten,
    Layer,
    MapShape,
    NetworkBuilder,
    PooledConvolution,
    SequentialNetwork,
)
from dsgd_bench.problems.layers.pooling import PoolingKind, check_pooling
from dsgd_bench.spec.ranges import ClassCount, NonNegativeFloat, PositiveInt

CONV_CHANNELS = (6, 16)
"""Output channels of the two convolutions."""

HIDDEN_WIDTHS = (120, 84)

KERNEL_SIZE = 5
"""Height and width of the convolution kernels."""


class LeNet(ConvClassifier):
    """Image classification by a LeNet-style CNN; see `Problem` for the methods.

    The other settings are those of `dsgd_bench.problems.mlp.MLP`.

    Parameters
    ----------
    data : str
        ``"digits"``, ``"generated"``, ``"mnist"``, ``"fashion-mnist"`` or
        ``"cifar-10"``; see `dsgd_bench.problems.images`.
    folder : str
        Folder of the published data sets; see `dsgd_bench.problems.catalog`.
    pooling : str
        ``"max"`` or ``"average"``.
    augmentation : bool
        Whether training images are randomly shifted and flipped.
    samples : int
        Number of generated samples, which are 32 x 32 images with three channels.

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
        pooling: PoolingKind = "max",
        regularization: NonNegativeFloat = 1e-4,
        augmentation: bool = False,
        samples: PositiveInt = GeneratedSize.samples,
        classes: ClassCount = GeneratedSize.classes,
        recorded: bool = True,
        seed: int = 0,
        dtype: str = "float32",
        device: Device = HOST,
    ) -> None:
        check_pooling(pooling)
        self._pooling = pooling
        setup = ClassifierSettings(regularization, seed, dtype, device, recorded)
        size = GeneratedSize(samples, classes=classes)
        super().__init__(data, folder, size, augmentation, setup)

    def build(self, builder: NetworkBuilder) -> SequentialNetwork:
        inputs = builder.maps(MapShape(*self._shape, pad=KERNEL_SIZE // 2))
        conv1 = PooledConvolution(
            builder, inputs, CONV_CHANNELS[0], size=KERNEL_SIZE, kind=self._pooling
        )
        conv2 = PooledConvolution(
            builder,
            conv1.out,
            CONV_CHANNELS[1],
            size=KERNEL_SIZE,
            grad_in=conv1.grad_out,
            kind=self._pooling,
        )
        shape = conv2.out.shape
        widths = [shape.channels * shape.pixels, *HIDDEN_WIDTHS, self._classes]
        rows = [builder.rows(width) for width in widths]
        grads = [*(builder.rows(width) for width in widths[:-1]), rows[-1]]
        flat = Flatten(conv2.out, conv2.grad_out, rows[0], grads[0])
        layers: list[Layer] = [conv1, conv2, flat]
        for k, (n, m) in enumerate(itertools.pairwise(widths)):
            dense = Dense(
                rows[k],
                rows[k + 1],
                builder.part((n, m), (m,)),
                grad_out=grads[k + 1],
                grad_in=grads[k],
                relu=k < len(HIDDEN_WIDTHS),
                precision=builder.precision,
            )
            layers.append(dense)
        return SequentialNetwork(builder, layers, inputs, rows[-1])
