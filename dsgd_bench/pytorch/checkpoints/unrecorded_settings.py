"""The check of a released DiLoCo state, which does not record its settings.

Such a state does not say whether its last pseudo-gradient is still in flight. If the
new settings take it for applied and it is not, nothing is lost: the next one includes
its steps. If they take it for in flight and it is not, it would be applied twice.
"""

from collections.abc import Sequence

import torch

from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.collective.fragments import fragment_schedule
from dsgd_bench.pytorch.checkpoints.state import RankState
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.settings import LoopSettings

OUTER_MODEL, PSEUDO_GRADIENT = "outer model", "outer gradient"


def check_outer_step(
    state: RankState, names: Sequence[str], settings: LoopSettings
) -> None:
    """Reject settings that would repeat an outer step, and warn if they might.

    `names` are those of the trainable parameters, in the order of the flat model.
    """
    if not (parts := _parts_in_flight(state, settings)):
        return
    x = torch.cat([state.model[name].cpu().flatten() for name in names])
    z, d = state.arrays[OUTER_MODEL].cpu(), state.arrays[PSEUDO_GRADIENT]
    tau = f"tau={settings.spec.settings['tau']}"
    remedy = "resume with the tau, every and fragments of the run that saved it"
    # Only a completed outer step makes the worker's model equal to the outer one.
    if any(d[part].any() and torch.equal(x[part], z[part]) for part in parts):
        raise ConfigError(
            f"the state was saved after an outer step, which {tau} would apply again: "
            f"{remedy}"
        )
    if world.get_rank() == 0:
        world.warn_once(
            f"the state does not record its settings, and with {tau} an outer step is "
            f"still due, which another schedule may have applied already: {remedy}"
        )


def _parts_in_flight(state: RankState, settings: LoopSettings) -> list[slice]:
    """Return the fragments whose outer step has begun and not ended, by `settings`."""
    values, step = settings.spec.settings, state.algorithm_steps
    has_arrays = state.arrays.keys() >= {OUTER_MODEL, PSEUDO_GRADIENT}
    if settings.algorithm.is_plugin or not (has_arrays and values.get("tau")):
        return []
    size, every = len(state.arrays[OUTER_MODEL]), values["every"]
    due = fragment_schedule(size, values["fragments"], every)
    ages = range(min(values["tau"], every - 1))
    return [part for age in ages for part in due(step - age)]
