"""Exception classes. Each message states what is wrong, where, and how to fix it."""


class DsgdError(Exception):
    """Base class of errors that a user can fix; printed without a traceback."""


class ConfigError(DsgdError):
    """A study, trial or machine configuration is invalid."""


class LaunchError(DsgdError):
    """The ranks could not be launched as the trial requires."""


class HangError(LaunchError):
    """The launched ranks have stopped responding."""


class StoppedError(LaunchError):
    """A search cannot go on now, and resumes if the command is repeated later."""


class TrialError(DsgdError):
    """A trial has failed, and the command cannot go on without it."""


class FabricError(DsgdError):
    """The communication layer failed, or was used in a way that MPI forbids."""


class InstallationError(LaunchError, FabricError):
    """mpi4py or the MPI library cannot run any trial."""


class AlgorithmError(DsgdError):
    """An algorithm broke a rule, such as by returning or by taking zero-time steps."""


class LoopError(DsgdError):
    """A training loop uses its `DistributedOptimizer` in a way that cannot work."""


class GpuError(DsgdError):
    """A GPU lacks the memory for a trial, or cannot run its kernels correctly."""


class GpuMemoryError(GpuError):
    """An allocation of GPU memory failed."""


class TraceError(DsgdError):
    """A trace cannot be written, is missing or truncated, or has the wrong schema."""


class AccessError(TraceError):
    """Stored data may be intact, but this machine or this version cannot read it."""
