"""Range and consistency checks for the variables of a trace.

Required values must be present, counts must not be negative, and times must not
decrease. No value may follow a rank's last step, and staleness requires a gradient.
`trace.shapes` checks the shapes when a trace is opened, and
`analysis.verification.invariants` checks the sums and limits that depend on the
algorithm.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.analysis.metrics.trace_metrics import UNCOUNTED
from dsgd_bench.errors import TraceError
from dsgd_bench.trace.variables import STEP, VARIABLES

if TYPE_CHECKING:
    from dsgd_bench.trace import Trace

RESOLUTION = 1e-6
"""Tolerance in seconds for sums of clock readings. After months of uptime a reading is
rounded to 2 ns, and a step sums at most a few hundred differences."""

Array = NDArray[np.float64]


@dataclass(frozen=True)
class Rule:
    """Constraints on the values of a variable.

    Attributes
    ----------
    low, high : float
        Inclusive bounds.
    whole : bool
        Whether the values must be integers.
    needed : bool
        Whether NaN is forbidden. For per-step variables, this applies only to the
        steps that were taken.
    infinite : bool
        Whether infinite values are allowed, as in the metrics of a diverged model.
    rising : bool
        Whether the values must be non-decreasing across evaluation points.
    """

    low: float = 0.0
    high: float = inf
    whole: bool = False
    needed: bool = True
    infinite: bool = False
    rising: bool = False

    def __str__(self) -> str:
        what = "integers" if self.whole else "numbers"
        words = [what] if self.needed else [f"NaN or {what}"]
        if self.low > -inf:
            words.append(f"from {0.0 if self.low == -RESOLUTION else self.low:g}")
        if self.high < inf:
            words.append(f"up to {self.high:g}")
        return " ".join(words) + (", non-decreasing" if self.rising else "")

    def breaks(self, values: Array) -> NDArray[np.bool_]:
        """Return a mask of the values that violate the rule, ignoring missing ones."""
        wrong = (values < self.low) | (values > self.high)
        if not self.infinite:
            wrong |= np.isinf(values)
        if self.whole:
            wrong |= values != np.rint(values)
        wrong &= ~np.isnan(values)
        if self.rising and values.size:
            behind = np.maximum.accumulate(np.nan_to_num(values, nan=-inf), axis=-1)
            wrong |= values < behind - RESOLUTION
        return np.asarray(wrong)


LONGEST = 1e10
"""Upper limit of any time, in seconds (about three centuries)."""

TIME = Rule(low=-RESOLUTION, high=LONGEST)
COUNT = Rule(high=UNCOUNTED, whole=True)
NOTED = Rule(whole=True, needed=False)
FREE = Rule(low=-inf, needed=False, infinite=True)
SIZE = Rule(needed=False, infinite=True)
SHARE = Rule(high=1.0, needed=False)
SWITCH = Rule(high=1.0, whole=True)

RULES: dict[str, Rule] = {
    **dict.fromkeys(
        (
            *("start", "duration", "compute", "injected", "transfer", "waiting"),
            *("update", "snapshot", "other", "overlapped", "flushing"),
            "injected_asked",
        ),
        TIME,
    ),
    "dropped": SWITCH,
    "loss": FREE,
    "samples": COUNT,
    "staleness": Rule(low=-inf, needed=False),  # below 0: `verify` has a check for it
    "age": Rule(low=-inf, needed=False),
    "changes": NOTED,
    "included": NOTED,
    "delivered": NOTED,
    "weight": Rule(needed=False),
    **dict.fromkeys(("bytes_out", "bytes_in"), Rule()),
    **dict.fromkeys(("messages_out", "messages_in"), COUNT),
    "waited_for": NOTED,
    "moment_time": Rule(low=-RESOLUTION, high=LONGEST, rising=True),
    "moment_samples": Rule(high=UNCOUNTED, rising=True),
    "loss_of_mean": FREE,
    "loss_error": SIZE,
    "accuracy_of_mean": SHARE,
    "norm_of_mean": SIZE,
    "consensus_distance": SIZE,
    "copy_time": Rule(low=-RESOLUTION, high=LONGEST, rising=True),
    "copy_steps": Rule(high=UNCOUNTED, whole=True, needed=False, rising=True),
    "local_loss": FREE,
    "local_accuracy": SHARE,
    "serves": SWITCH,
    "node": NOTED,
    "node_rank": NOTED,
    "node_ranks": Rule(low=1.0, whole=True, needed=False),
    "shares_core": Rule(high=1.0, whole=True, needed=False),
    "steps_done": COUNT,
    "samples_done": COUNT,
    "elapsed": Rule(low=-RESOLUTION, high=LONGEST, needed=False),
    "clock_offset_start": Rule(low=-inf),
    "clock_offset_end": Rule(low=-inf),
    "clock_error": Rule(),
    **dict.fromkeys(("drain_bytes_out", "drain_bytes_in"), Rule(needed=False)),
    **dict.fromkeys(("link_bytes_out", "link_bytes_in"), Rule(needed=False)),
    "energy": Rule(needed=False),
    "final_all_reduce": Rule(high=LONGEST, needed=False),
    **dict.fromkeys(("pair_rank", "pair_partner", "exchanges"), COUNT),
}
"""The constraints of each trace variable."""


def impossible(trace: "Trace") -> Iterator[tuple[str, str, str]]:
    """Yield (name, actual, expected) for every variable with an invalid value.

    Parameters
    ----------
    trace : Trace
        The merged trace of a finished trial, with consistent variable shapes.
    """
    try:
        done = trace["steps_done"]
        steps = np.arange(trace["duration"].shape[1])
    except TraceError as error:
        yield "steps_done and duration", str(error), "present in every trace"
        return
    taken = steps < done[:, None]
    for name, (dimensions, _, _) in VARIABLES.items():
        try:
            values = trace[name]
        except TraceError:
            yield name, "missing", "present in every trace"
            continue
        wrong = _broken(values, RULES[name], taken if dimensions == STEP else None)
        if wrong:
            yield name, wrong, str(RULES[name])
    yield from _unfit(trace, taken)


def _broken(values: Array, rule: Rule, taken: NDArray[np.bool_] | None) -> str:
    """Describe the first violation of a rule; return "" if there is none."""
    wrong, missing = rule.breaks(values), np.isnan(values)
    if rule.needed:
        wrong |= missing if taken is None else missing & taken
    if taken is not None:
        wrong |= ~missing & ~taken
    if not wrong.any():
        return ""
    *rank, at = np.unravel_index(int(wrong.argmax()), wrong.shape)
    value = "NaN" if missing[*rank, at] else f"{values[*rank, at]:.6g}"
    return f"{value} at index {at}" + "".join(f" of rank {row}" for row in rank)


Unfit = tuple[str, NDArray[np.bool_], str]
"""Variable name, mask of its inconsistent entries, and the expected condition."""


def _unfit(trace: "Trace", taken: NDArray[np.bool_]) -> Iterator[tuple[str, str, str]]:
    """Yield every variable that is inconsistent with other variables."""
    for rule in (_of_steps, _of_ranks):
        try:
            found = list(rule(trace, taken))
        except TraceError:
            continue  # `impossible` has already reported the missing variable
        for name, wrong, expected in found:
            if wrong.any():
                at = np.unravel_index(int(wrong.argmax()), wrong.shape)
                value = trace[name][at] if trace[name].shape == wrong.shape else "it"
                where = ", ".join(map(str, map(int, at)))
                yield name, f"{value:.6g} at index {where}", expected


def _of_steps(trace: "Trace", taken: NDArray[np.bool_]) -> Iterator[Unfit]:
    ranks = len(taken)
    gradients = taken & (trace["samples"] > 0)
    known = np.isfinite(trace["staleness"])
    if trace.staleness == "none":
        yield "staleness", known, "NaN, since the algorithm has no staleness"
    yield "staleness", known & ~gradients, "NaN in steps without a gradient"
    yield "waited_for", trace["waited_for"] >= ranks, f"a rank below {ranks}"
    done = trace["elapsed"]
    spent = np.nansum(trace["duration"], axis=1)
    off = (done < spent - RESOLUTION * (1 + trace["steps_done"])) & taken.any(axis=1)
    yield "elapsed", off, "at least the total duration of the rank's steps"
    yield (
        "elapsed",
        np.isnan(done) & taken.any(axis=1),
        "a value for every rank that took a step",
    )


def _of_ranks(trace: "Trace", taken: NDArray[np.bool_]) -> Iterator[Unfit]:
    ranks, width = taken.shape
    yield (
        "steps_done",
        trace["steps_done"] > width,
        f"at most {width}, the number of recorded steps",
    )
    serves = trace["serves"]
    order = np.append(False, np.diff(serves) < 0)
    yield "serves", order, "workers (0) before servers (1)"
    yield "serves", np.full(ranks, bool((serves == 1).all())), "at least one worker (0)"
    for name in ("node", "pair_rank", "pair_partner"):
        yield name, trace[name] >= ranks, f"below {ranks}"
    crowded = (trace["node_rank"] >= trace["node_ranks"]) | (
        trace["node_ranks"] > ranks
    )
    yield "node_ranks", crowded, f"above node_rank, and at most {ranks}"
    most = trace["samples_done"].sum()
    over = trace["moment_samples"] > most
    yield "moment_samples", over, f"at most {most:g}, the total samples of all ranks"
