"""Slurm job states and their meaning for a job's trials.

Names and codes follow ``squeue``, ``sacct`` and ``scontrol``. Job flags are included,
because some Slurm versions print them in place of the state.

A pending or running job reserves its trials. A job that may be requeued reserves them
while the queue lists it (Slurm's ``MinJobAge``), and has ended once it appears only in
accounting. A job in an unknown state counts as alive.
"""

import re
from collections.abc import Sequence

from dsgd_bench.batch.states import GONE, MAY_REQUEUE, PENDING, RUNNING, UNRECOGNIZED

ENDED = "over"

STATES = {
    "PENDING": ("PD", PENDING),
    "CONFIGURING": ("CF", PENDING),
    "POWER_UP_NODE": ("", PENDING),
    "EXPEDITING": ("", PENDING),
    "REQUEUED": ("RQ", PENDING),
    "REQUEUE_FED": ("RF", PENDING),
    "REQUEUE_HOLD": ("RH", PENDING),
    "RESV_DEL_HOLD": ("RD", PENDING),
    "SPECIAL_EXIT": ("SE", PENDING),
    "SUSPENDED": ("S", PENDING),
    "RUNNING": ("R", RUNNING),
    "COMPLETING": ("CG", RUNNING),
    "STAGE_OUT": ("SO", RUNNING),
    "SIGNALING": ("SI", RUNNING),
    "RESIZING": ("RS", RUNNING),
    "STOPPED": ("ST", RUNNING),
    "PREEMPTED": ("PR", MAY_REQUEUE),
    "NODE_FAIL": ("NF", MAY_REQUEUE),
    "LAUNCH_FAILED": ("", MAY_REQUEUE),
    "RECONFIG_FAIL": ("", MAY_REQUEUE),
    "REVOKED": ("RV", MAY_REQUEUE),
    "UPDATE_DB": ("", MAY_REQUEUE),
    "COMPLETED": ("CD", ENDED),
    "FAILED": ("F", ENDED),
    "CANCELLED": ("CA", ENDED),
    "TIMEOUT": ("TO", ENDED),
    "OUT_OF_MEMORY": ("OOM", ENDED),
    "DEADLINE": ("DL", ENDED),
    "BOOT_FAIL": ("BF", ENDED),
}
"""Slurm state name -> (short code or "", category).

A job in the category `MAY_REQUEUE` reserves its trials only while the queue lists it.
Slurm requeues such jobs automatically, and lists every job that it may requeue. If the
job is found only in accounting, it has ended.
"""

CODES = {code: name for name, (code, _) in STATES.items() if code}


def combine_states(reported: Sequence[str], *, listed: bool) -> str:
    """Combine the states of a job's elements into one; the most active state wins.

    Parameters
    ----------
    reported : sequence of str
        The state that Slurm reports for each element.
    listed : bool
        Whether the queue lists the job. If false, the states come from accounting.

    Returns
    -------
    str
        ``running``, ``pending``, ``may come back (...)``, ``may be alive (...)`` for
        unrecognized states, the final states in lower case, or ``gone``.
    """
    names = [name for text in reported for name in _parse_states(text)]
    if not names:
        return GONE
    categories = {name: STATES[name][1] if name in STATES else "" for name in names}
    for category in (RUNNING, PENDING):
        if category in categories.values():
            return category
    requeueable = sorted(
        name.lower() for name in names if categories[name] == MAY_REQUEUE
    )
    unknown = sorted({name for name in names if not categories[name]})
    if requeueable and listed:
        return f"{MAY_REQUEUE} ({', '.join(dict.fromkeys(requeueable))})"
    if unknown:
        return f"{UNRECOGNIZED} ({', '.join(unknown)})"
    return ", ".join(sorted({name.lower() for name in names}))


def _parse_states(text: str) -> list[str]:
    """Parse state names from text such as ``CANCELLED by 7``, ``OUT_OF_ME+`` or ``PD``.

    Slurm marks truncated names with a plus sign, and some versions list several states.
    """
    first = next(iter(text.upper().split()), "")
    return [_expand_state(part) for part in re.split(r"[,|&]", first) if part]


def _expand_state(text: str) -> str:
    text = CODES.get(text, text)
    if not text.endswith("+"):
        return text
    stem = text.rstrip("+")
    candidates = [name for name in STATES if stem and name.startswith(stem)]
    return candidates[0] if len(candidates) == 1 else stem or text
