"""The properties of an offered script that its model carries into a trial."""

from typing import NamedTuple

import torch

from dsgd_bench.spec.cell import Messages

ATTRIBUTE = "_dsgd_script_traits"


class ScriptTraits(NamedTuple):
    """What its DDP sent, and whether it used ``cudnn.benchmark`` and a GPU."""

    messages: Messages | None = None
    autotunes: bool = False
    uses_gpu: bool = False
    bucket_lengths: tuple[int, int] | None = None


def read_traits(model: torch.nn.Module) -> ScriptTraits:
    """Return the traits of a loaded offer's model, and the defaults for another."""
    return ScriptTraits(**vars(model).get(ATTRIBUTE, {}))
