"""Expected results from the literature, checked against a study's results table.

An expectation consists of a statement, its source, and a function that maps the table
lines to findings. Notation: n workers, m of which are s times slower; t_c seconds per
gradient and t_m seconds per exchange; b bytes per model.
"""

from collections.abc import Sequence

from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.expectations import staleness, timing, traffic
from dsgd_bench.analysis.expectations.findings import (
    TIMES,
    TOLERANCE,
    Answer,
    Expectation,
    percent,
)
from dsgd_bench.analysis.expectations.timing import CLEAR, IDLE, OVERLAP

RULE = "the algorithm's update rule"
ADPSGD = "arXiv:1710.06952, slow-worker table"
DASGD = "arXiv:2309.03754, set-staleness"

EXPECTATIONS = (
    Expectation(
        "all-wait",
        "If workers wait for all others or for their neighbors, a straggler makes every"
        f" worker's step take s t_c to s t_c + t_m (± {percent(TOLERANCE)}).",
        ADPSGD,
        f"{TIMES} slowdown",
        timing.all_wait,
    ),
    Expectation(
        "rates-add-up",
        "If no worker waits for another, stragglers slow an epoch by a factor of at"
        f" most 1 / ((n - m)/n + m/(n s)) (± {percent(TOLERANCE)}).",
        ADPSGD,
        f"{TIMES} slowdown",
        timing.rates_add_up,
    ),
    Expectation(
        "share-of-work",
        "If no worker waits for another, the other workers take about s times as many"
        f" steps as a straggler (± {percent(TOLERANCE)}).",
        RULE,
        f"{TIMES} steps",
        timing.share_of_work,
    ),
    Expectation(
        "first-to-target",
        "An algorithm in which no worker waits for another reaches the target before"
        f" AllReduce-SGD if a straggler is at least {CLEAR:g} times slower.",
        "arXiv:1710.06952, claims",
        f"{TIMES} time to target",
        timing.first_to_target,
    ),
    Expectation(
        "overlap",
        "Communicating during the gradient computation, or less often, is no slower"
        f" than communicating after each gradient (+ {percent(OVERLAP)}).",
        "arXiv:1705.09056, 1811.10792, 2005.06728",
        f"{TIMES} time per epoch",
        timing.overlaps,
    ),
    Expectation(
        "traffic",
        "A worker sends as many models per gradient as its algorithm declares (± one"
        " message, and the data in flight at the end).",
        RULE,
        "models per gradient",
        traffic.per_gradient,
    ),
    Expectation(
        "servers",
        "The total traffic of the servers equals the workers' traffic: n b in each"
        " direction per round.",
        RULE,
        "models per gradient",
        traffic.servers,
    ),
    Expectation(
        "nobody-waits",
        "With no server and no synchronized steps, workers wait less than"
        f" {percent(IDLE)} of the time.",
        RULE,
        "% of the time",
        timing.nobody_waits,
    ),
    Expectation(
        "only-the-server",
        "With an asynchronous server, a straggler does not make other workers wait"
        f" longer (+ {percent(IDLE)} of the time), and they wait only for the server.",
        RULE,
        "% of the time",
        timing.only_the_server,
    ),
    Expectation(
        "for-the-slow-one",
        "If the workers stay in lockstep, they wait for the straggler, which waits less"
        " than any other worker.",
        RULE,
        "% of the time",
        timing.for_the_slow_one,
    ),
    Expectation(
        "bounded",
        "OSGP mixes no message older than tau steps; OD-SGD's gradients are exactly one"
        " version old after the warm-up.",
        "arXiv:1811.10792, Algorithm 2; 2005.06728",
        "staleness",
        staleness.bounded,
    ),
    Expectation(
        "typical-staleness",
        "Gradients that are applied one at a time have a mean staleness of n - 1, with"
        f" or without a straggler (± {percent(TOLERANCE)}; more if DASGD sends sums of"
        " K > 1 gradients).",
        f"equal worker speeds; {DASGD}",
        "staleness",
        staleness.typical,
    ),
    Expectation(
        "slow-is-stale",
        "A straggler's gradients have a staleness of about s (n - 1)"
        f" (± {percent(TOLERANCE)}).",
        f"{RULE}; {DASGD}",
        "staleness",
        staleness.slow_is_stale,
    ),
    Expectation(
        "others-are-not",
        "With a straggler, the staleness of the other workers is still at most n - 1"
        f" (+ {percent(TOLERANCE)}).",
        f"{RULE}; {DASGD}",
        "staleness",
        staleness.others_are_not,
    ),
    Expectation(
        "older-models",
        "If workers average the latest models they have received, a straggler makes"
        " those models more stale.",
        "arXiv:2210.14026",
        "staleness",
        staleness.older_models,
    ),
    Expectation(
        "same-model",
        "All replicas are equal up to rounding: always if all workers apply the same"
        " gradients, and for DASGD once all gradients have arrived.",
        "arXiv:2309.03754",
        "consensus distance",
        staleness.same_model,
    ),
    Expectation(
        "weights",
        "Push-sum weights stay positive, and sum to n in synchronous algorithms.",
        "arXiv:1811.10792",
        "minimum weight",
        staleness.positive_weights,
    ),
    Expectation(
        "jitter",
        "Algorithms that wait only for neighbors, less often, or later tolerate random"
        f" delays at least as well as AllReduce-SGD (+ {percent(OVERLAP)}).",
        "arXiv:1705.09056, 1811.10792",
        f"{TIMES} AllReduce-SGD's slowdown",
        timing.jitter,
    ),
    Expectation(
        "slow-network",
        "On a slow network, D-PSGD, SGP, OSGP and OD-SGD are faster than AllReduce-SGD,"
        " and DASGD with K = 1 is the slowest.",
        "arXiv:1705.09056, 1811.10792, 2005.06728",
        "",
        timing.slow_network,
    ),
)
"""All expectations, in report order."""


def judge(lines: Sequence[Line]) -> list[Answer]:
    """Check every expectation that applies to the study.

    Expectations that yield no finding are omitted, which is the case for most of them
    if the study has no slowdown.
    """
    found = [
        Answer(expectation, tuple(expectation.check(lines)))
        for expectation in EXPECTATIONS
    ]
    return [answer for answer in found if answer.findings]
