"""The PyTorch interface: workloads for studies, and algorithms in a training loop.

`DistributedOptimizer` wraps a model and its optimizer, and `BalancedSampler` gives slow
ranks less work. `get_rank`, `get_world_size` and `get_local_rank` describe the MPI job,
and `init_process_group` gives the same ranks to ``torch.distributed``.
`optimizer_settings` reads a tuned learning rate. `average_metric` and `broadcast_value`
let the ranks agree. `save_checkpoint` and `load_checkpoint` write and read a state.
`Workload` describes a model and its data to a study. These names are imported on first
use.

The package depends on the following private members and patches. Check them when
PyTorch or a framework changes, and add no more.

- ``internals.py`` uses private members of PyTorch's objects, and wraps a helper of
  ``torch.nn.utils.clip_grad`` during a block whose algorithm averages gradients.
- ``balancing/`` reads the caller's frames and bytecode, and finds schedulers through
  ``gc.get_objects()``. It uses ``_schedulers``, ``_BatchNorm`` and a Hugging Face data
  set's ``_indices``.
- ``parameters/guards.py`` finds DDP wrappers through ``gc.get_objects()`` and a global
  module registration hook.
- ``job/world.py`` wraps ``sys.excepthook``, and sets the exit status through
  ``__cxa_atexit``.
- ``job/stop_signals.py`` and ``job/child_signals.py`` handle signals, add a fork
  handler, and replace ``multiprocessing.util.spawnv_passfds``.
- ``job/deadlock.py``, ``balancing/idle_time.py`` and ``elastic/watcher.py`` use
  ``sys._current_frames()``. The watcher also handles ``SIGURG``.
- ``job/values.py`` and ``frameworks/local_metrics.py`` use ``sys._getframe()``.
- ``job/process_group.py`` and ``torchrun/startup.py`` set the environment variables of
  ``torch.distributed``, PMI and UCX.
- ``frameworks/`` overrides private members of Trainer, Lightning and Accelerate. A
  major version other than Transformers 5 or Lightning 2 gets a warning.
  ``offer/trainers.py`` also uses private members, but only during an offer.
- A trial's ``trial/rank_meter.py`` reads TorchDynamo's counter of compiled graphs.
- ``offer/`` reads the options of ``torch.compile`` from a compiled function's closure,
  and from a module's ``_compiled_call_impl``. It also reads the hooks of tensors and of
  DDP, and hides the process group during its proof.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dsgd_bench.pytorch.balancing.sampler import BalancedSampler
    from dsgd_bench.pytorch.checkpoints.files import load_checkpoint, save_checkpoint
    from dsgd_bench.pytorch.job.process_group import init_process_group
    from dsgd_bench.pytorch.job.values import average_metric, broadcast_value
    from dsgd_bench.pytorch.job.world import get_local_rank, get_rank, get_world_size
    from dsgd_bench.pytorch.offer.workload import Workload
    from dsgd_bench.pytorch.optimizer import DistributedOptimizer
    from dsgd_bench.pytorch.settings import optimizer_settings

_EXPORTS = {
    "BalancedSampler": "dsgd_bench.pytorch.balancing.sampler",
    "DistributedOptimizer": "dsgd_bench.pytorch.optimizer",
    "Workload": "dsgd_bench.pytorch.offer.workload",
    "average_metric": "dsgd_bench.pytorch.job.values",
    "broadcast_value": "dsgd_bench.pytorch.job.values",
    "get_local_rank": "dsgd_bench.pytorch.job.world",
    "get_rank": "dsgd_bench.pytorch.job.world",
    "get_world_size": "dsgd_bench.pytorch.job.world",
    "init_process_group": "dsgd_bench.pytorch.job.process_group",
    "load_checkpoint": "dsgd_bench.pytorch.checkpoints.files",
    "optimizer_settings": "dsgd_bench.pytorch.settings",
    "save_checkpoint": "dsgd_bench.pytorch.checkpoints.files",
}
"""The module that defines each public name."""

__all__ = [
    "BalancedSampler",
    "DistributedOptimizer",
    "Workload",
    "average_metric",
    "broadcast_value",
    "get_local_rank",
    "get_rank",
    "get_world_size",
    "init_process_group",
    "load_checkpoint",
    "optimizer_settings",
    "save_checkpoint",
]

if not TYPE_CHECKING:  # otherwise type checkers would accept misspelled names

    def __getattr__(name: str) -> object:
        if name in _EXPORTS:
            return getattr(import_module(_EXPORTS[name]), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return __all__
