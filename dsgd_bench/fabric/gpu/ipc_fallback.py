"""The failures for which vectors are staged in place of IPC, and their remedies.

The report, ``doctor`` and training loops share these.
"""

from typing import NamedTuple

CUPY, HIDDEN_GPUS, UNSUPPORTED = "cupy", "hidden-gpus", "unsupported"
"""The kinds of failure that a trace stores. With the last, no path is faster."""

REMEDIES = {
    CUPY: "install another version of CuPy, as the extras cuda12 and cuda13 do",
    HIDDEN_GPUS: "let every rank see all GPUs of its host (srun --gpu-bind=none)",
}


class IpcFailure(NamedTuple):
    """The kind of a failed test of IPC, and its cause as a clause."""

    kind: str
    cause: str

    @property
    def remedy(self) -> str:
        """The user's way to get IPC; empty if the machine does not have it."""
        return REMEDIES.get(self.kind, "")

    def explain(self, algorithms: str = "AD-PSGD") -> str:
        """Return the cost, the cause and any remedy, as one clause."""
        effect = "handicaps" if self.remedy else "slows"
        text = f"vectors are staged through host memory, which {effect} {algorithms}, "
        text += f"because {self.cause}"
        return f"{text}: {self.remedy}" if self.remedy else text


NOT_ATOMIC = IpcFailure(UNSUPPORTED, "additions to a peer's GPU memory are not atomic")

FAULTY_CUPY_VERSION = "14.3.0"
FAULTY_CUPY = IpcFailure(CUPY, f"CuPy {FAULTY_CUPY_VERSION} cannot open IPC handles")
"""On x86-64, it raises `OverflowError` for a handle with a byte above 127."""
