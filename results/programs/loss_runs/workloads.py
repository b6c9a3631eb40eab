"""The targets of the workloads, and the emulated cluster on which they train."""

from typing import NamedTuple


class Workload(NamedTuple):
    """A model of `loss_runs.models`, with its target loss and its cluster.

    `first_steps` has each global batch that is tuned for DDP, with the length at which
    its search starts. The search for the learning rate starts at `first_rate`. A
    gradient takes `pace` times as long on the last host. The `seeds` are timed.
    """

    name: str
    target: float
    parameters: int
    micro_batch: int
    gradient_seconds: float
    bandwidth: str
    first_rate: float
    first_steps: dict[int, int]
    pace: float = 1.0
    seeds: tuple[int, ...] = (0, 1, 2)
    is_fine_tuning: bool = False

    @property
    def cell(self) -> str:
        """The name of the model on its cluster."""
        return self.name if self.pace == 1.0 else f"{self.name}-slow-host"


WORKLOADS = [
    Workload(
        "pretraining",
        target=2.53,
        parameters=65_280,
        micro_batch=1,
        gradient_seconds=0.03,
        bandwidth="40mbit",
        first_rate=0.007,
        first_steps={8: 500, 12: 370, 20: 260, 40: 180},
    ),
    Workload(
        "fine-tuning",
        target=0.98,
        parameters=47_616,
        micro_batch=2,
        gradient_seconds=0.05,
        bandwidth="11mbit",
        first_rate=0.01,
        first_steps={24: 125, 40: 80, 64: 56, 128: 36},
        seeds=(20, 21, 22, 23, 24, 25),
        is_fine_tuning=True,
    ),
]

CELLS = {each.cell: each for each in [*WORKLOADS, WORKLOADS[0]._replace(pace=2.0)]}
"""The workloads that are timed; a slow host does not change DDP's tuning."""
