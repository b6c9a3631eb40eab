"""The record that marks a trial as part of a throughput benchmark."""

from typing import Literal

from msgspec import Struct

from dsgd_bench.spec.ranges import PositiveInt, PositiveSeconds

SLOW_LINK_FRACTION = 0.6
"""Bandwidth, relative to the median link's, below which a link is named."""

RATES_KEY = "link_rates"
"""Key of each rank's sender and measured bandwidth in the provenance of a trace."""


class BenchmarkSpec(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The definition under which a trial's throughput is comparable between machines.

    Attributes
    ----------
    version : int
        Version of the definition. Results of different versions are never compared.
    size : str
        The ``[size.NAME]`` table that supplies the model; ``--size`` sets this key.
    gradients : str
        ``computed`` runs the model on synthetic data, and ``emulated`` waits for a
        published gradient time instead. ``auto`` computes them if PyTorch can use a
        GPU, or if the size has no published time.
    model : str
        Name of the model in the answer.
    source : str
        Origin of the emulated gradient time, for the answer.
    round_seconds : float
        An algorithm is omitted if one round of its traffic would take longer than this.
    modified : tuple of str
        The settings that depart from the run rules; filled in when the study is read.
    """

    version: PositiveInt
    size: str
    gradients: Literal["auto", "computed", "emulated"] = "auto"
    model: str = ""
    source: str = ""
    round_seconds: PositiveSeconds = 2.0
    modified: tuple[str, ...] = ()
