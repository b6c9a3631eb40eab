"""The settings that a state records, and the changes with which it can resume."""

from collections.abc import Mapping
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.io.escape import printable
from dsgd_bench.pytorch.behavior import Behavior
from dsgd_bench.pytorch.checkpoints.state import RankState
from dsgd_bench.pytorch.driver.worker import NEIGHBOR_DRAWS
from dsgd_bench.pytorch.settings import LoopSettings

KEY = "settings"
"""The key of the settings in a state. States of earlier releases lack it."""

ARRAY_SETTINGS = frozenset(
    {"by_layer", "codec", "density", "feedback", "fragments", "local", "r", "variant"}
)
"""Settings of built-in algorithms that determine which arrays a state has."""

SCHEDULE_SETTINGS = frozenset({"delay", "split_first", "tau", "warmup", "weights"})
"""Those that determine what the arrays mean at a given step."""


def record_settings(settings: LoopSettings) -> dict[str, Any]:
    """Return the algorithm's settings as values that ``weights_only`` can load."""
    return {
        key: value if type(value) in (bool, int, float, type(None)) else str(value)
        for key, value in settings.spec.settings.items()
    }


def check_settings(
    saved: Mapping[str, Any], state: RankState, settings: LoopSettings
) -> None:
    """Raise `ConfigError` if `settings` would misread the arrays of a `state`.

    `saved` is the dictionary from which the state was read.
    """
    old, new = saved.get(KEY), record_settings(settings)
    if not (isinstance(old, Mapping) and state.algorithm_steps):
        return
    has_arrays = bool(state.arrays.keys() - {NEIGHBOR_DRAWS} or state.server)
    for key, value in new.items():
        if old.get(key, value) == value or not (has_arrays or key == "feedback"):
            continue
        if _is_fixed(key, settings):
            was = f"{key}={printable(repr(old[key]))}"
            raise ConfigError(
                f"the state of {settings.spec.kind} was saved with {was}, but is "
                f"loaded with {key}={value!r}: resume with {was}, or start a new run "
                "from the checkpoint's weights"
            )


def _is_fixed(key: str, settings: LoopSettings) -> bool:
    """Return whether a setting must keep its value; a coefficient need not."""
    values = settings.spec.settings
    if Behavior.of(settings).is_plugin:
        return key in ARRAY_SETTINGS or not isinstance(values[key], float)
    if key == "every":  # it dates an exchange that is in flight
        return bool(values.get("tau", settings.algorithm.overlapped_form_of))
    if key.endswith("graph"):  # compressed gossip keeps sums over the neighbors
        return "codec" in values
    return key in ARRAY_SETTINGS | SCHEDULE_SETTINGS
