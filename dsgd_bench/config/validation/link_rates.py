"""The check that a simulated network has the link rates that name the columns."""

from collections.abc import Iterable, Mapping
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.forms import DEFAULT_BANDWIDTH
from dsgd_bench.spec.network import PRESETS
from dsgd_bench.spec.trial import Trial, format_bit_rate


def check_simulated(
    trials: Iterable[Trial], tables: Mapping[str, Any], *, has_table: bool
) -> None:
    """Raise a `ConfigError` if a listed link rate exceeds the simulated network's.

    `has_table` says whether the study or an override describes that network.
    The default rate is nobody's request, so the report only warns about it.
    """
    has_list = isinstance(tables.get("large_messages", {}).get("bandwidth"), list)
    rates, limits = [], []
    for trial in trials:
        if trial.slowdown.links.bandwidth == DEFAULT_BANDWIDTH and not has_list:
            continue
        if trial.network and trial.cell.table == "large_messages":
            limit = trial.network.inter_node.bandwidth  # throttles act only on these
            if 0 < limit < trial.slowdown.links.bandwidth:
                rates.append(trial.slowdown.links.bandwidth)
                limits.append(limit)
    if not rates:
        return
    remedy = f"add --set network.inter_node.bandwidth={max(rates):.0f}"
    if not has_table:
        remedy += ", with no --profile or that of a preset"
        for name, preset in PRESETS.items():
            if preset.inter_node.bandwidth >= max(rates) and preset.ranks_per_node == 1:
                remedy = f"use --profile {name}"
                break
    raise ConfigError(
        f"the simulated links have only {format_bit_rate(min(limits))}, so the "
        f"condition with {format_bit_rate(max(rates))} would be mislabeled: give lower "
        f"rates, or {remedy}"
    )
