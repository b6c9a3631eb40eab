"""Measurement of what delays a rank's timed steps besides its own work."""

import sys

from dsgd_bench.host.cpu_contention import CpuMeter


class RankMeter(CpuMeter):
    """A `CpuMeter` that also counts the graphs that `torch.compile` compiles.

    The warm-up cannot prevent these, because a rare batch may have another shape.
    """

    def start(self) -> None:
        """Read the counters on the training thread, without communication."""
        self._compiled_before = count_compiled_graphs()
        super().start()

    def stop(self) -> dict[str, float]:
        """Return the trace variables for the time since `start`; collective."""
        compilations = count_compiled_graphs() - self._compiled_before
        return super().stop() | {"compilations": float(compilations)}


def count_compiled_graphs() -> int:
    """Return the graphs that this process has compiled, without importing PyTorch."""
    dynamo = sys.modules.get("torch._dynamo.utils")  # no public function counts them
    return 0 if dynamo is None else int(dynamo.counters["stats"]["unique_graphs"])
