"""Checks that a rank performs before its trial starts."""

import os
from collections.abc import Iterable, Sequence

from dsgd_bench.batch import job_env
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import identity
from dsgd_bench.io.escape import printable
from dsgd_bench.spec.machine import Machine


def check_links(machine: Machine, names: Sequence[str]) -> None:
    """Reject host names in ``[links]`` that match no host of this trial or batch job.

    Parameters
    ----------
    machine : Machine
        The machine file.
    names : sequence of str
        The host of every rank.

    Raises
    ------
    ConfigError
        If there is such a name, since the reported bounds would use the wrong links.
    """
    job_hosts = [
        *names,
        *identity.expand_host_list(os.environ.get(job_env.job_variables().hosts, "")),
    ]
    if unmatched := identity.unmatched_names(machine.links.hosts, job_hosts):
        raise ConfigError(
            f"links.hosts in the machine file lists {_join_names(unmatched)}, but the "
            f"ranks of this trial run on {_join_names(dict.fromkeys(names))}: use "
            "these host names (case is ignored, and host1 matches host1.any.domain), "
            "or remove the entry"
        )


def _join_names(names: Iterable[str]) -> str:
    return ", ".join(map(printable, names))
