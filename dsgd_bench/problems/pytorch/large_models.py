"""ResNet-50 and a transformer of 1.3 billion parameters, with the shapes of their data.

ResNet-50    K. He et al., "Deep residual learning for image recognition",
             arXiv:1512.03385, with the stride in the 3 x 3 convolution ("v1.5");
             25,557,032 parameters
Transformer  a decoder of 24 blocks of width 2,048, with learned positions and one
             matrix for both embeddings; 1,312,804,864 parameters, as MosaicML's MPT-1B
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import torch
from torch import nn

STAGES = ((1, 3), (2, 4), (4, 6), (8, 3))
"""Each stage of ResNet-50: its width as a multiple of the first, and its blocks."""

EXPANSION = 4
"""Ratio of the outer to the inner width of a bottleneck, or the inverse for an MLP."""

EMBEDDING_STD = 0.02
"""Standard deviation of the initial embeddings."""


@dataclass(frozen=True)
class Architecture:
    """A model and the form of its data.

    Attributes
    ----------
    build : callable
        Returns the module, whose output has one row of class scores per target.
    shape : tuple of int
        Shape of one sample.
    classes : int
        Number of classes, or of tokens in the vocabulary.
    is_text : bool
        Whether a sample consists of tokens, each of which has a target.
    """

    build: Callable[[], nn.Module]
    shape: tuple[int, ...]
    classes: int
    is_text: bool = False


def _convolution(inputs: int, outputs: int, size: int, stride: int = 1) -> nn.Module:
    return nn.Sequential(
        nn.Conv2d(inputs, outputs, size, stride, padding=size // 2, bias=False),
        nn.BatchNorm2d(outputs),
    )


class Bottleneck(nn.Module):
    """Residual block of a 3 x 3 convolution between two 1 x 1 convolutions."""

    def __init__(self, inputs: int, width: int, stride: int) -> None:
        super().__init__()
        outputs = EXPANSION * width
        self.residual = nn.Sequential(
            _convolution(inputs, width, 1),
            nn.ReLU(inplace=True),
            _convolution(width, width, 3, stride),
            nn.ReLU(inplace=True),
            _convolution(width, outputs, 1),
        )
        self.shortcut: nn.Module = nn.Identity()
        if inputs != outputs:
            self.shortcut = _convolution(inputs, outputs, 1, stride)

    def forward(self, h: torch.Tensor) -> torch.Tensor:
        """Apply the block to `h`."""
        return torch.relu_(self.residual(h).add_(self.shortcut(h)))


def resnet50(width: int = 64, classes: int = 1000) -> nn.Module:
    """Return ResNet-50, whose first stage has `width` inner channels."""
    layers = [_convolution(3, width, 7, 2), nn.ReLU(inplace=True)]
    layers.append(nn.MaxPool2d(3, 2, padding=1))
    inputs = width
    for multiple, blocks in STAGES:
        for block in range(blocks):
            stride = 2 if block == 0 and multiple > 1 else 1
            layers.append(Bottleneck(inputs, multiple * width, stride))
            inputs = EXPANSION * multiple * width
    head = nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(inputs, classes)
    return nn.Sequential(*layers, *head)


class DecoderBlock(nn.Module):
    """Causal self-attention and an MLP, each after a layer normalization."""

    def __init__(self, width: int, heads: int) -> None:
        super().__init__()
        self.heads = heads
        self.to_heads = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width))
        self.from_heads = nn.Linear(width, width)
        self.mlp = nn.Sequential(
            nn.LayerNorm(width),
            nn.Linear(width, EXPANSION * width),
            nn.GELU(),
            nn.Linear(EXPANSION * width, width),
        )

    def forward(self, h: torch.Tensor) -> torch.Tensor:
        """Apply the block to `h`, of shape (batch, length, width)."""
        split = self.to_heads(h).unflatten(2, (3, self.heads, -1))
        query, key, value = split.permute(2, 0, 3, 1, 4)
        attended = nn.functional.scaled_dot_product_attention(
            query, key, value, is_causal=True
        )
        h = h + self.from_heads(attended.transpose(1, 2).flatten(2))
        result: torch.Tensor = h + self.mlp(h)
        return result


class SmallEmbedding(nn.Embedding):
    """An embedding whose initial values are small enough to serve as output weights."""

    def reset_parameters(self) -> None:
        """Draw the initial values."""
        nn.init.normal_(self.weight, std=EMBEDDING_STD)


class Decoder(nn.Module):
    """A causal language model of 24 blocks with 16 heads."""

    def __init__(self, width: int, length: int, vocabulary: int) -> None:
        super().__init__()
        self.tokens = SmallEmbedding(vocabulary, width)
        self.positions = SmallEmbedding(length, width)
        blocks = (DecoderBlock(width, heads=16) for _ in range(24))
        self.blocks = nn.Sequential(*blocks, nn.LayerNorm(width))

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        """Return the scores of each next token, shape (batch * length, vocabulary)."""
        h = self.blocks(self.tokens(tokens) + self.positions.weight)
        return nn.functional.linear(h, self.tokens.weight).flatten(0, 1)


def _resnet50_architecture(shrink: int) -> Architecture:
    side = max(224 // shrink, 64)  # batch norm needs several values in the last stage
    return Architecture(partial(resnet50, max(64 // shrink, 1)), (3, side, side), 1000)


def _transformer_architecture(shrink: int) -> Architecture:
    head, length, vocabulary = (max(size // shrink, 2) for size in (128, 512, 50_368))
    build = partial(Decoder, 16 * head, length, vocabulary)
    return Architecture(build, (length,), vocabulary, is_text=True)


ARCHITECTURES: dict[str, Callable[[int], Architecture]] = {
    "resnet50": _resnet50_architecture,
    "transformer": _transformer_architecture,
}
"""Functions that return an architecture whose sizes are divided by their argument."""
