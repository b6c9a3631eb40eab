"""The tables ``[forms]`` and ``[large_messages]`` of a study file."""

from typing import Annotated

from msgspec import Meta, Struct

from dsgd_bench.spec.ranges import MAX_VECTOR_LENGTH, BitRate, PositiveSeconds
from dsgd_bench.spec.trial import MAX_ACCUMULATION

DROP_STRAGGLERS = "drop_stragglers"
"""The setting with which balanced all-reduce runs without the slow ranks."""

PROBE_STEPS = 12
"""Steps of a form's probe, after the warm-up of its algorithm."""

Accumulation = Annotated[int, Meta(ge=1, le=MAX_ACCUMULATION)]


class FormsSpec(Struct, frozen=True, forbid_unknown_fields=True):
    """The table ``[forms]``, with which every algorithm runs in its strongest forms.

    Attributes
    ----------
    accumulation : tuple of int
        The accumulations that every algorithm tries with large messages, and that
        all-reduce tries with random delays or, if it is balanced, a straggler.
    large_model : bool
        Whether the problem's own messages count as large, as those of
        ``compute.parameters`` do. The algorithms then overlap and send 16 bits.
    grow_budget : bool
        Whether an algorithm that accumulates k gradients gets √k times the epochs,
        samples or tokens. A searched budget does not grow.
    probe : bool
        Whether probes of a few steps choose each row's accumulation and number format
        with large messages, so that the other forms are not trained.
    """

    accumulation: Annotated[
        tuple[Accumulation, ...], Meta(min_length=1, max_length=16)
    ] = (1, 2, 4)
    large_model: bool = False
    grow_budget: bool = False
    probe: bool = False


class LargeMessagesSpec(Struct, frozen=True, forbid_unknown_fields=True):
    """The table ``[large_messages]``: a further condition at the largest size.

    Attributes
    ----------
    parameters : int
        Its ``compute.parameters``; 0 omits the condition.
    seconds : float
        Its ``compute.seconds``.
    bandwidth : float
        Bit/s of the software links, if it is throttled.
    throttled : bool or None
        Whether its links are throttled in software. By default they are if all ranks
        run on one host.
    """

    parameters: Annotated[int, Meta(ge=0, le=MAX_VECTOR_LENGTH)] = 2_560_000
    seconds: PositiveSeconds = 0.0087
    bandwidth: BitRate = 2.5e9
    throttled: bool | None = None
