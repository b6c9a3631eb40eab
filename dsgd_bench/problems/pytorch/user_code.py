"""One-line error messages for failures in a workload's code."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext

from dsgd_bench.errors import ConfigError, DsgdError
from dsgd_bench.plugins import loader
from dsgd_bench.problems.pytorch.memory import is_out_of_gpu_memory
from dsgd_bench.problems.pytorch.script_objects.devices import GpuRedirection

_MISSING_GPU = re.compile(
    r"not compiled with CUDA|no NVIDIA driver|No (CUDA|HIP) GPUs"
    r"|deserialize object on a CUDA device"
)
"""PyTorch's messages for code that uses a GPU on a host without one."""


class UserCode:
    """Reports errors of the workload whose setting `key` is `name`, in `file`."""

    def __init__(self, name: str, file: str, key: str = "workload") -> None:
        self._name, self._file, self._key = name, file, key
        self.project = loader.running(name)
        self.redirection: GpuRedirection | None = None

    def error(self, fault: str, remedy: str) -> ConfigError:
        """Return an error that names the workload."""
        name = loader.format_name(self._name)
        return ConfigError(f"problem setting {self._key} = {name} {fault}: {remedy}")

    @contextmanager
    def running(
        self, activity: Callable[[], str], remedy: str = "fix the error"
    ) -> Iterator[None]:
        """Enter the workload's project; turn an exception into a `ConfigError`."""
        try:
            with self.project, self.redirection or nullcontext():
                yield
        except (DsgdError, MemoryError):
            raise
        except (Exception, SystemExit) as error:
            if is_out_of_gpu_memory(error):
                raise
            place = loader.format_place(error, self._file)
            cause = loader.describe_exception(error)
            fault = f"fails{place} while {activity()} ({cause})"
            if isinstance(error, SystemExit):
                remedy = loader.EXIT_REMEDY
            elif _MISSING_GPU.search(str(error)):
                remedy = (
                    "create or load the model and the data on the CPU, without .cuda() "
                    'or "cuda"; each rank moves them to its own GPU'
                )
            raise self.error(fault, remedy) from error
