"""A small language model of characters, and its data."""

import torch
from loss_runs.models import CHARACTERS, CONTEXT, WIDTH, Block, load_passages
from torch import Tensor, nn
from torch.utils.data import TensorDataset

LAYERS, VALIDATION_PASSAGES = 4, 8192


class LanguageModel(nn.Module):  # type: ignore[misc]
    """A causal transformer that predicts each next character."""

    def __init__(self) -> None:
        super().__init__()
        self.characters = nn.Embedding(CHARACTERS, WIDTH)
        self.positions = nn.Parameter(torch.zeros(CONTEXT, WIDTH))
        self.blocks = nn.Sequential(*(Block() for _ in range(LAYERS)))
        self.head = nn.Sequential(nn.LayerNorm(WIDTH), nn.Linear(WIDTH, CHARACTERS))

    def forward(self, text: Tensor) -> Tensor:
        """Return logits of the shape (batch, CONTEXT, CHARACTERS)."""
        return self.head(self.blocks(self.characters(text) + self.positions))


def compute_loss(logits: Tensor, targets: Tensor) -> Tensor:
    """Return the cross-entropy per character."""
    return nn.functional.cross_entropy(logits.flatten(0, 1), targets.flatten())


def load_data() -> tuple[TensorDataset, TensorDataset]:
    """Return the passages for training, and those for validation."""
    passages = load_passages().to(torch.int64)
    train, held_out = passages[VALIDATION_PASSAGES:], passages[:VALIDATION_PASSAGES]
    return (
        TensorDataset(train[:, :-1], train[:, 1:]),
        TensorDataset(held_out[:, :-1], held_out[:, 1:]),
    )
