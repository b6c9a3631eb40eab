"""The compared ways to train: DDP as tuned, and the benchmark's advice as printed."""

import re
import textwrap
from typing import NamedTuple

DDP, DDP_16_BITS, TRAIN, FASTER = "DDP", "DDP, 16-bit hook", "Train", "Faster"


class Arm(NamedTuple):
    """The settings of a script: a printed `call`, or else DDP with some `buckets`."""

    name: str
    accumulation: int
    steps: int
    rate: float
    decay_factor: float = 1.0
    call: str = ""
    buckets: int = 0


class ClockRun(NamedTuple):
    """A whole schedule on the hosts; `seconds` exclude the `startup_seconds`."""

    workload: str
    arm: str
    seed: int
    accumulation: int
    buckets: int
    rate: float
    decay_factor: float
    steps: int
    startup_seconds: float
    seconds: float
    loss: float


def add_argument(call: str, argument: str) -> str:
    """Return a printed call with one more argument."""
    return call.replace(") as optimizer:", f", {argument}) as optimizer:")


def read_note(answer: str, label: str) -> str:
    """Return the lines of a note, without their indentation; empty if there is none."""
    note = re.search(rf"^{label}(  .*(\n  .*)*)", answer, re.M)
    return textwrap.dedent(" " * len(label) + note[1]) if note else ""


def read_number(pattern: str, note: str) -> float:
    """Return the number that a note has at the ``#`` of a regular expression."""
    found = re.search(pattern.replace("#", r"([\d,]*\.?\d+)"), " ".join(note.split()))
    if not found:
        raise SystemExit(f"the answer has no {pattern!r} in this note:\n{note}")
    return float(found[1].replace(",", ""))


def read_arm(name: str, call: str, note: str, ddp_rate: float, least_batch: int) -> Arm:
    """Return the arm of a call, and of the note that has its batch and factors."""
    keeps_decay = "keep its weight decay" in " ".join(note.split())
    return Arm(
        name,
        accumulation=int(read_number("global batch is #", note)) // least_batch,
        steps=int(read_number("about # steps", note)),
        rate=round(ddp_rate * read_number("learning rate by #", note), 8),
        decay_factor=1.0 if keeps_decay else read_number("weight decay by #", note),
        call=call,
    )


def read_advice(answer: str, ddp_rate: float, least_batch: int) -> list[Arm]:
    """Return the advised arms, given the global batch without accumulation."""
    call, faster = read_note(answer, TRAIN), read_note(answer, FASTER)
    arms = [read_arm(TRAIN, call, read_note(answer, "Tune"), ddp_rate, least_batch)]
    if argument := re.search(r'communication_dtype="\w+"', faster):
        call = add_argument(call, argument[0])
    else:
        call = read_note(answer, "16 bits")
    if call:
        arms.append(read_arm(FASTER, call, faster, ddp_rate, least_batch))
    return arms
