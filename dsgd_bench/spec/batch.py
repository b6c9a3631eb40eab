"""Batch system settings of a machine file, validated for use in job scripts.

Every string that is inserted into a script must be a single line. Strings on
``#SBATCH`` lines must also be free of quotes and backslashes, because Slurm parses
these by its own rules.
"""

import sys
from pathlib import Path
from typing import Annotated, ClassVar, Literal

from msgspec import Meta, Struct

from dsgd_bench.spec.ranges import NonNegativeInt, RankCount, SmallPositiveInt
from dsgd_bench.spec.schema import DESCRIPTION_KEY

_SAFE_CHARACTER = r"""[^\x00-\x1f\x7f-\x9f\u2028\u2029'"`\\]"""
"""Pattern of a character with no special meaning to Slurm or inside shell quotes."""

SafeString = Annotated[
    str,
    Meta(
        pattern=rf"\A{_SAFE_CHARACTER}+\Z",
        extra={DESCRIPTION_KEY: "a single-line string without quotes or backslashes"},
    ),
]
SbatchOption = Annotated[
    str,
    Meta(
        pattern=rf"\A--[a-z][a-z-]+(={_SAFE_CHARACTER}+)?\Z",
        extra={
            DESCRIPTION_KEY: "an option such as --mem=0, on one line and without quotes"
        },
    ),
]
ShellLine = Annotated[
    str,
    Meta(
        pattern=r"\A[^\x00-\x1f\x7f-\x9f\u2028\u2029]+\Z",
        extra={DESCRIPTION_KEY: "a single-line shell command"},
    ),
]
TimeLimit = Annotated[
    str,
    Meta(
        pattern=r"\A([1-9][0-9]{0,7}|([0-9]{1,5}-)?[0-9]{1,4}:[0-5][0-9]:[0-5][0-9])\Z",
        extra={
            DESCRIPTION_KEY: 'a time such as "02:30:00", "1-12:00:00" or "90" (minutes)'
        },
    ),
]


BatchSystemName = Literal["slurm", "local"]
"""Name of a batch system, which is also the name of its table in a machine file."""


def parse_time_limit(time: str) -> int:
    """Return the seconds of a `TimeLimit`."""
    days, _, clock = time.rpartition("-")
    if ":" not in clock:
        return 60 * int(clock)
    hours, minutes, rest = map(int, clock.split(":"))
    return ((24 * int(days or 0) + hours) * 60 + minutes) * 60 + rest


class BatchSpec(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Job settings common to all batch systems.

    Attributes
    ----------
    time : str or None
        Time limit of a job: ``HH:MM:SS``, ``D-HH:MM:SS`` or minutes. The default is
        twice the job's estimate plus about five minutes, within the partition's limit.
        If the gradients are measured or the model is your own, it is at least an hour.
    restarts : int
        Maximum number of times that a job is requeued after stopping unfinished.
    preamble : tuple of str
        Shell commands to run before the trials.
    """

    time: TimeLimit | None = None
    restarts: NonNegativeInt = 0
    preamble: tuple[ShellLine, ...] = ()

    @property
    def seconds(self) -> int | None:
        """The time limit in seconds; None if each job derives its own."""
        return parse_time_limit(self.time) if self.time else None


class LocalSpec(BatchSpec, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Job settings for the local queue, where a job gets the whole computer."""

    system: ClassVar[BatchSystemName] = "local"
    limit_keys: ClassVar[str] = "local.time or local.restarts"
    templates: ClassVar[tuple[Path, ...]] = ()
    ranks_per_node: ClassVar[int] = sys.maxsize
    cores_per_rank: ClassVar[int | None] = None
    exclusive: ClassVar[bool] = False
    array: ClassVar[int] = 1


class SlurmSpec(BatchSpec, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Job settings for Slurm; a setting that is None is not passed to sbatch.

    Attributes
    ----------
    template : str
        Job script template: one of the bundled ``*.sbatch.j2`` files, or a file next to
        the machine file. It is resolved to an absolute path when the file is read.
    ranks_per_node : int
        Maximum number of ranks per node. A job requests as few nodes as this allows.
    cores_per_rank : int or None
        Cores per rank. By default, `ranks_per_node` ranks share the cores of an
        exclusive node. On a shared node, or if ``sinfo`` does not give the cores, a
        rank gets `threads_per_rank` cores, or four with a GPU.
        With SMT, a rank uses one hardware thread of each core, unless `options` or the
        launcher has ``--threads-per-core`` or ``--hint``.
    gpus_per_node : int
        GPUs per node; 0 requests none. A request in `options` replaces it, such as
        ``--gres=gpu:a100:4`` for a type of GPU.
    account, partition, qos, constraint : str or None
        Value of the sbatch option of the same name; by default the site's choice.
    partitions : dict of str to int
        Partitions and their limits on nodes, such as ``{ small = 2, large = 64 }``.
        A job goes to the one with the lowest limit that fits, or else to `partition`.
    exclusive : bool
        Whether to request exclusive use of the nodes. Other jobs on a node, also those
        of the same sweep, disturb the timings. Such a job also requests as much memory
        as the site allows, unless `options` has a request.
    array : int
        Number of job array tasks that share the trials of one rank count.
    at_once : int or None
        Maximum number of array tasks that run concurrently; by default unlimited.
    modules : tuple of str
        Environment modules to load, in order, before the preamble. All templates but
        ``cray`` run ``module purge`` first.
    options : tuple of str
        Additional sbatch options, such as ``--mem=200G`` or ``--exclude=node05``.
    """

    system: ClassVar[BatchSystemName] = "slurm"
    limit_keys: ClassVar[str] = "slurm.time, slurm.array or slurm.restarts"

    template: SafeString
    ranks_per_node: RankCount
    cores_per_rank: SmallPositiveInt | None = None
    gpus_per_node: NonNegativeInt = 0
    account: SafeString | None = None
    partition: SafeString | None = None
    qos: SafeString | None = None
    constraint: SafeString | None = None
    partitions: dict[SafeString, RankCount] = {}
    exclusive: bool = True
    array: SmallPositiveInt = 1
    at_once: SmallPositiveInt | None = None
    modules: tuple[SafeString, ...] = ()
    options: tuple[SbatchOption, ...] = ()

    @property
    def templates(self) -> tuple[Path, ...]:
        """The ``*.j2`` files in the template's directory, which it may extend."""
        return tuple(filter(Path.is_file, Path(self.template).parent.glob("*.j2")))
