"""The tables ``[forms]`` and ``[large_messages]`` of a study file."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from dsgd_bench.spec.ranges import MAX_VECTOR_LENGTH, BitRate, ByteCount, Seconds
from dsgd_bench.spec.trial import MAX_ACCUMULATION

DROP_STRAGGLERS = "drop_stragglers"
"""The setting with which balanced all-reduce runs without the slow ranks."""

PROBE_STEPS = 12
"""Steps of a form's probe, after the warm-up of its algorithm."""

DEFAULT_BANDWIDTH = 2.5e9

Accumulation = Annotated[int, Meta(ge=1, le=MAX_ACCUMULATION)]


class FormsSpec(Struct, frozen=True, forbid_unknown_fields=True):
    """The table ``[forms]``, with which every algorithm runs in its strongest forms.

    Attributes
    ----------
    accumulation : tuple of int
        The accumulations that every algorithm tries with large messages, and that
        all-reduce tries with random delays or, if it is balanced, a straggler. A list
        that reaches 8 is doubled further while a slow link outlasts the gradients,
        and with ``--critical-batch`` up to 32 or a quarter of that batch.
    large_model : bool
        Whether the problem's own messages count as large, as those of
        ``compute.parameters`` do. The algorithms then overlap and send 16 bits.
    grow_budget : bool
        Whether an algorithm that accumulates k times the gradients gets √k times the
        epochs, samples or tokens. A searched budget does not grow.
    probe : bool
        Whether probes of a few steps choose each row's accumulation and number format
        with large messages, so that the other forms are not trained. `contenders` and
        ``study.load_all_sizes`` imply it.
    best_only : bool
        Whether each rival trains only in the form that its probes predict to be best,
        and not at all if it would be hopelessly slow. Plain DDP then trains too.
    large_problem : bool
        Like `large_model`, but the algorithms also run without these forms, and probes
        decide which of them train. Commands set it if the model may load the links.
    model_bytes : int
        The size of the problem's own model, which commands set.
    plain : str
        The conditions in which an algorithm also runs as it is written, although a form
        replaces it: ``none``, those of the ``slowdowns``, or ``all``. An override that
        lists several values of ``algorithm.kind`` sets it. Probes ignore it.
    contenders : bool or None
        Whether only the forms train that could win. For your own problem, that is the
        default, and they race; false trains every row once. For the digits, true keeps
        those that probes predict to be within 1.15 of the best of their side.
    always : tuple of str
        The algorithms that are never omitted. ``--add`` lists its own.
    multiplies : bool
        Whether `accumulation` lists multiples of ``compute.accumulation``, which
        otherwise rules out other values. A workload that accumulates sets it.
    """

    accumulation: Annotated[
        tuple[Accumulation, ...], Meta(min_length=1, max_length=16)
    ] = (1, 2, 4)
    large_model: bool = False
    grow_budget: bool = False
    probe: bool = False
    best_only: bool = False
    large_problem: bool = False
    model_bytes: ByteCount = 0
    plain: Literal["none", "slowdowns", "all"] = "none"
    contenders: bool | None = None
    always: tuple[str, ...] = ()
    multiplies: bool = False


class LargeMessagesSpec(Struct, frozen=True, forbid_unknown_fields=True):
    """The table ``[large_messages]``: further conditions that load the links.

    Attributes
    ----------
    parameters : int
        Their ``compute.parameters``; 0 omits them. Only a smaller built-in model with
        emulated gradients is padded, and only if the study sets no size itself.
    seconds : float
        Their ``compute.seconds``, if they have `parameters`; 0 keeps the study's.
    bandwidth : float or tuple of float
        Bit/s of the software links, if the default condition is throttled. A list gives
        one condition for each rate instead, which is throttled wherever the ranks run.
    throttled : bool or None
        Whether the links of the default condition are throttled in software. By default
        they are if all ranks run on one host, or if the model keeps its size.
    keep_default : bool
        Whether the default condition runs beside a list of rates.
    alone : bool
        Whether the undisturbed condition, from which they are derived, is left out.
    padded : bool
        Whether the model is padded to `parameters`. If not, it keeps its size and its
        gradient time.
    """

    parameters: Annotated[int, Meta(ge=0, le=MAX_VECTOR_LENGTH)] = 2_560_000
    seconds: Seconds = 0.0087
    bandwidth: BitRate | tuple[BitRate, ...] = DEFAULT_BANDWIDTH
    throttled: bool | None = None
    keep_default: bool = False
    alone: bool = False
    padded: bool = True

    @property
    def listed_rates(self) -> tuple[float, ...]:
        """The rates of the conditions that are always throttled."""
        return self.bandwidth if isinstance(self.bandwidth, tuple) else ()

    @property
    def has_default(self) -> bool:
        """Whether there is a condition whose throttle depends on the hosts."""
        return self.keep_default or not self.listed_rates

    @property
    def default_rate(self) -> float:
        """The rate of that condition's throttle."""
        if isinstance(self.bandwidth, tuple):
            return DEFAULT_BANDWIDTH
        return self.bandwidth
