"""ResNet-20 for 32 x 32 images, with 0.27 million parameters.

Formula   a 3 x 3 convolution with batch normalization and ReLU; then three stages of
          three residual blocks, each with two such layers, on 16, 32 and 64 feature
          maps of side 32, 16 and 8; global average pooling; one fully connected
          layer; f is as in the mlp problem
Shortcut  the identity; between stages, subsampling with stride 2 and zero padding for
          the new channels (option A)
Source    K. He et al., "Deep residual learning for image recognition",
          arXiv:1512.03385, section 4.2, n = 3
Start     weights normal with variance 2 / fan-in, gamma = 1, beta = 0, bias = 0
          (K. He et al., "Delving deep into rectifiers", ICCV 2015)
Optimum   unknown; the loss is not convex

Batch normalization makes the loss of a sample depend on its batch. Training uses the
statistics of the rank's local batch. Evaluation estimates them from the training set.
"""

from dataclasses import replace

from dsgd_bench.arrays import HOST, Device
from dsgd_bench.problems.catalog import DEFAULT_FOLDER
from dsgd_bench.problems.classifier import ClassifierSettings
from dsgd_bench.problems.convolutional import ConvClassifier
from dsgd_bench.problems.data import GeneratedSize
from dsgd_bench.problems.layers import (
    BatchNorm,
    Convolution,
    Dense,
    FeatureMaps,
    GlobalAveragePool,
    Layer,
    MapShape,
    NetworkBuilder,
    SequentialNetwork,
    Shortcut,
    StridedConvolution,
)
from dsgd_bench.spec.ranges import ClassCount, NonNegativeFloat, PositiveInt

STAGE_CHANNELS = (16, 32, 64)
"""Number of channels in each of the three stages."""

BLOCKS_PER_STAGE = 3


class ResNet20(ConvClassifier):
    """Image classification by a residual network; see `Problem` for the methods.

    The other settings are those of `dsgd_bench.problems.mlp.MLP`.

    Parameters
    ----------
    data : str
        ``"generated"``, ``"cifar-10"`` or another data set of
        `dsgd_bench.problems.images`.
    folder : str
        Folder of the published data sets; see `dsgd_bench.problems.catalog`.
    regularization : float
        L2 regularization coefficient c, applied to all parameters.
    augmentation : bool
        Whether training images are randomly shifted by up to 4 pixels and flipped.
    normalization : bool
        Whether each channel is standardized with the mean and the standard deviation
        of the training images. A shift then fills the border with the mean.
    samples : int
        Number of generated samples, which are 32 x 32 images with three channels.

    Raises
    ------
    ConfigError
        If a setting is invalid, or the data are missing or corrupt.
    """

    stage_channels = STAGE_CHANNELS
    blocks_per_stage = BLOCKS_PER_STAGE

    def __init__(  # noqa: PLR0913 (every setting is an argument)
        self,
        *,
        data: str = "generated",
        folder: str = DEFAULT_FOLDER,
        regularization: NonNegativeFloat = 1e-4,
        augmentation: bool = False,
        normalization: bool = False,
        samples: PositiveInt = GeneratedSize.samples,
        classes: ClassCount = GeneratedSize.classes,
        recorded: bool = True,
        seed: int = 0,
        dtype: str = "float32",
        device: Device = HOST,
    ) -> None:
        setup = ClassifierSettings(regularization, seed, dtype, device, recorded)
        size = GeneratedSize(samples, classes=classes)
        super().__init__(
            data, folder, size, augmentation, setup, normalization=normalization
        )

    def build(self, builder: NetworkBuilder) -> SequentialNetwork:
        inputs = builder.maps(MapShape(*self._shape))
        first = MapShape(self.stage_channels[0], *self._shape[1:])
        stage = _StageBuilder(builder, first)
        out = stage.add_layer(inputs, grad_in=None, grad_out=stage.grad_output)
        for channels in self.stage_channels:
            for index in range(self.blocks_per_stage):
                if index == 0 and channels != first.channels:
                    stage = stage.next(channels)
                    out = stage.add_block(out, 2)
                else:
                    out = stage.add_block(out, 1)
        rows, grad_rows = builder.rows(channels), builder.rows(channels)
        scores = builder.rows(self._classes)
        layers = stage.layers
        layers.append(GlobalAveragePool(out, stage.grad_output, rows, grad_rows))
        dense = Dense(
            rows,
            scores,
            builder.part((channels, self._classes), (self._classes,)),
            grad_out=scores,
            grad_in=grad_rows,
            precision=builder.precision,
        )
        layers.append(dense)
        return SequentialNetwork(builder, layers, inputs, scores)


class _StageBuilder:
    """Builder for the layers of one stage, whose feature maps all have one shape.

    Attributes
    ----------
    grad_output, grad_hidden : FeatureMaps
        Gradient buffers for a block's output and for its intermediate activation.
        All blocks of the stage reuse them.
    """

    def __init__(
        self,
        builder: NetworkBuilder,
        shape: MapShape,
        previous: "_StageBuilder | None" = None,
    ) -> None:
        self._builder, self._shape, self._previous = builder, shape, previous
        self.layers: list[Layer] = previous.layers if previous else []
        self.grad_output, self.grad_hidden = builder.maps(shape), builder.maps(shape)

    def next(self, channels: int) -> "_StageBuilder":
        """Return the next stage, with `channels` feature maps at half resolution."""
        shape = self._shape
        height, width = -(-shape.height // 2), -(-shape.width // 2)
        halved = replace(shape, channels=channels, height=height, width=width)
        return _StageBuilder(self._builder, halved, self)

    def add_block(self, source: FeatureMaps, stride: int) -> FeatureMaps:
        """Add a residual block and return its output."""
        grad_in = self.grad_output
        if stride > 1 and self._previous:
            grad_in = self._previous.grad_output
        hidden = self.add_layer(
            source, grad_in=grad_in, grad_out=self.grad_hidden, stride=stride
        )
        shortcut = Shortcut(source, grad_in, stride)
        return self.add_layer(
            hidden,
            grad_in=self.grad_hidden,
            grad_out=self.grad_output,
            shortcut=shortcut,
            accumulate=False,
        )

    def add_layer(
        self,
        source: FeatureMaps,
        *,
        grad_in: FeatureMaps | None,
        grad_out: FeatureMaps,
        stride: int = 1,
        shortcut: Shortcut | None = None,
        accumulate: bool = True,
    ) -> FeatureMaps:
        """Add convolution, batch normalization and ReLU, and return the output."""
        builder, channels = self._builder, self._shape.channels
        values, out = builder.maps(self._shape), builder.maps(self._shape)
        part = builder.part((channels, 9 * source.shape.channels))
        convolution: Layer
        if stride > 1:
            convolution = StridedConvolution(
                source, values, part, builder.scratch, stride=stride, grad_in=grad_in
            )
        else:
            convolution = Convolution(
                source,
                values,
                part,
                builder.scratch,
                grad_in=grad_in,
                accumulate=accumulate,
                precision=builder.precision,
            )
        norm_part = builder.part((channels,), (channels,))
        normalization = BatchNorm(values, out, grad_out, norm_part, shortcut)
        self.layers += [convolution, normalization]
        return out
