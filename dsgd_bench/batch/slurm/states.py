"""Slurm job states and their meaning for a job's trials.

A test keeps the table in docs/cluster.md in sync with this one. Names and codes follow
``squeue``, ``sacct`` and ``scontrol``. Job flags are included, because some Slurm
versions print them in place of the state.
"""

import re
from collections.abc import Sequence

from dsgd_bench.batch.states import GONE, PENDING, RUNNING

BACK, OVER = "may come back", "over"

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
    "PREEMPTED": ("PR", BACK),
    "NODE_FAIL": ("NF", BACK),
    "LAUNCH_FAILED": ("", BACK),
    "RECONFIG_FAIL": ("", BACK),
    "REVOKED": ("RV", BACK),
    "UPDATE_DB": ("", BACK),
    "COMPLETED": ("CD", OVER),
    "FAILED": ("F", OVER),
    "CANCELLED": ("CA", OVER),
    "TIMEOUT": ("TO", OVER),
    "OUT_OF_MEMORY": ("OOM", OVER),
    "DEADLINE": ("DL", OVER),
    "BOOT_FAIL": ("BF", OVER),
}
"""Slurm state name -> (short code or "", category).

A job in the category `BACK` reserves its trials only while the queue lists it. Slurm
requeues such jobs automatically, and lists every job that it may requeue. If the job is
found only in accounting, it has ended.
"""

CODES = {code: name for name, (code, _) in STATES.items() if code}


def together(words: Sequence[str], *, listed: bool) -> str:
    """Combine the states of a job's elements into one; the most active state wins.

    Parameters
    ----------
    words : sequence of str
        The state that Slurm reports for each element.
    listed : bool
        Whether the queue lists the job. If false, the states come from accounting.

    Returns
    -------
    str
        ``running``, ``pending``, ``may come back (...)``, ``may be alive (...)`` for
        unrecognized states, the final states in lower case, or ``gone``.
    """
    names = [name for word in words for name in _names(word)]
    if not names:
        return GONE
    kinds = {name: STATES[name][1] if name in STATES else "" for name in names}
    for kind in (RUNNING, PENDING):
        if kind in kinds.values():
            return kind
    back = sorted(name.lower() for name in names if kinds[name] == BACK)
    unknown = sorted({name for name in names if not kinds[name]})
    if back and listed:
        return f"{BACK} ({', '.join(dict.fromkeys(back))})"
    if unknown:
        return f"may be alive ({', '.join(unknown)})"
    return ", ".join(sorted({name.lower() for name in names}))


def _names(word: str) -> list[str]:
    """Parse state names from text such as ``CANCELLED by 7``, ``OUT_OF_ME+`` or ``PD``.

    Slurm marks truncated names with a plus sign, and some versions list several states.
    """
    first = next(iter(word.upper().split()), "")
    return [_name(part) for part in re.split(r"[,|&]", first) if part]


def _name(word: str) -> str:
    word = CODES.get(word, word)
    if not word.endswith("+"):
        return word
    stem = word.rstrip("+")
    longer = [name for name in STATES if stem and name.startswith(stem)]
    return longer[0] if len(longer) == 1 else stem or word
