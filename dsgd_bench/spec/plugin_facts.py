"""Facts about a trial's plug-ins, stored as data so that analysis never runs them.

They are evaluated when a study is read and are not part of the trial's id.
"""

from msgspec import Struct

from dsgd_bench.spec.ranges import (
    NonNegativeFloat,
    NonNegativeInt,
    PositiveFloat,
    RankIndex,
)

Interval = tuple[NonNegativeFloat, NonNegativeFloat | None]
"""Lower and upper limit. None is infinity, which JSON cannot represent."""


class AlgorithmFacts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The values of `dsgd_bench.algorithms.facts.Facts` for one trial.

    Attributes
    ----------
    default_settings : tuple of str
        Settings that have their default value; labels omit them.
    servers : int
        Number of ranks that are parameter servers.
    has_bound : bool
        Whether a lower bound is declared. Its value depends on the machine, so it is
        an attribute of the trace.
    declared_name : str
        The name that a plug-in gives itself.
    """

    default_settings: tuple[str, ...] = ()
    servers: NonNegativeInt = 0
    has_bound: bool = False
    traits: tuple[str, ...] = ()
    claims: tuple[str, ...] = ()
    waits_for: str = ""
    traffic: str = ""
    staleness: str = "none"
    overlapped_form_of: str = ""
    models_sent: Interval | None = None
    staleness_limits: Interval = (0.0, None)
    all_reduced: NonNegativeFloat = 0.0
    warm_up: NonNegativeFloat = 0.0
    summed: NonNegativeFloat = 1.0
    weighted: NonNegativeFloat = 1.0
    one_sided: bool = False
    loses_messages: bool = False
    in_turn: bool = False
    reference: bool = False
    control: bool = False
    other_traffic: tuple[NonNegativeFloat, str] | None = None
    paper_times: tuple[str, tuple[tuple[PositiveFloat, PositiveFloat], ...]] | None = (
        None
    )
    balances: bool = False
    declared_name: str = ""
    form_of: str = ""


class SlowdownFacts(Struct, frozen=True, kw_only=True):
    """The properties of a `dsgd_bench.slowdowns.SlowdownKind` for one trial."""

    slows: bool
    random: bool
    constant: PositiveFloat | None
    named: tuple[RankIndex, ...]
    amount: str
    words: str


class PluginFacts(Struct, frozen=True, omit_defaults=True):
    """Everything that analysis needs to know about the plug-ins of one trial.

    Attributes
    ----------
    algorithm : AlgorithmFacts or None
        Present if the algorithm is a plug-in, or its graph is a plug-in or a file.
    slowdown : SlowdownFacts or None
        Present if the slowdown is a plug-in.
    """

    algorithm: AlgorithmFacts | None = None
    slowdown: SlowdownFacts | None = None
