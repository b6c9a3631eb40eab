"""The parts of ``torch.cuda`` that the CPU build of PyTorch lacks."""

import ctypes
import time
from functools import partial
from types import SimpleNamespace

import torch
import torch.distributed as dist

from tests.support.emulated_cuda import driver

PROPERTIES = SimpleNamespace(
    name="emulated", major=9, minor=0, total_memory=driver.DEVICE_BYTES
)


def index_of(device=None):
    return torch.cuda._get_device_index(device, optional=True)


def create_no_op():
    """Return a new function, since PyTorch's compiler tells its own apart by id."""
    return lambda *arguments, **options: None


class Stream(torch.Stream):
    def __new__(cls, device=None, priority=0, **ids):
        return super().__new__(cls, **(ids or {"device": f"cuda:{index_of(device)}"}))

    @property
    def cuda_stream(self):
        return self.stream_id


def external_stream(handle, device=None):
    kind = torch.accelerator.current_stream().device_type
    return Stream(stream_id=handle, device_index=index_of(device), device_type=kind)


def memory_reserved(device=None):
    index = index_of(device)
    return driver.live_bytes(index) + driver.cached_bytes(index)


class Event(torch.Event):
    """An event with the host's time, which as in CUDA needs a synchronization."""

    synchronized = 0.0

    def __new__(cls, *arguments, **options):
        return super().__new__(cls, "cuda")

    def record(self, *stream):
        self.time = time.perf_counter()
        super().record(*stream)

    def synchronize(self):
        super().synchronize()
        Event.synchronized = max(Event.synchronized, getattr(self, "time", 0.0))

    def elapsed_time(self, end):
        if end.time > Event.synchronized:
            raise RuntimeError("Both events must be completed before elapsed_time")
        return 1e3 * (end.time - self.time)


def current_stream(device=None):
    stream = torch.accelerator.current_stream(index_of(device))
    names = "stream_id", "device_index", "device_type"
    return Stream(**{name: getattr(stream, name) for name in names})


def exchange_device(index):
    previous = driver.get_device()
    if index >= 0:
        driver.set_device(index)
    return previous


def copy_storage(storage, device=None, non_blocking=False):
    device = device or storage.device
    copy = torch.empty(storage.nbytes(), dtype=torch.uint8, device=device)
    return copy.untyped_storage().copy_(storage)


CUDA_MODULE = {
    "_initialized": True,
    "is_available": lambda: True,
    "is_bf16_supported": lambda including_emulation=True: (
        including_emulation or PROPERTIES.major >= 8
    ),
    "is_current_stream_capturing": lambda: False,
    "device_count": lambda: len(driver.list_visible_devices()),
    "get_device_name": lambda device=None: PROPERTIES.name,
    "get_device_properties": lambda device=None: PROPERTIES,
    "current_device": lambda: driver.get_device(),  # noqa: PLW0108 - must be a function
    "set_device": lambda device: driver.set_device(index_of(device)),
    "_exchange_device": exchange_device,
    "_maybe_exchange_device": exchange_device,
    "Stream": Stream,
    "ExternalStream": external_stream,
    "Event": Event,
    "current_stream": current_stream,
    "set_stream": torch.accelerator.set_stream,
    "synchronize": lambda device=None: driver.synchronize_device(),
    # These include CuPy's allocations, which its own pool therefore omits.
    "memory_allocated": lambda device=None: driver.live_bytes(index_of(device)),
    "max_memory_allocated": lambda device=None: driver.peak_bytes(index_of(device)),
    "reset_peak_memory_stats": lambda device=None: driver.reset_peak(index_of(device)),
    "memory_reserved": memory_reserved,
    "empty_cache": lambda: driver.empty_cache(),  # noqa: PLW0108 - must be a function
    "set_per_process_memory_fraction": create_no_op(),
}

# Kernels draw from the CPU's generator, which PyTorch seeds and saves anyway.
RANDOM_MODULE = {
    "default_generators": tuple(torch.Generator() for _ in range(8)),
    "manual_seed": create_no_op(),
    "manual_seed_all": create_no_op(),
    "get_rng_state": lambda device="cuda": torch.get_rng_state(),
    "get_rng_state_all": list,
    "set_rng_state": create_no_op(),
    "set_rng_state_all": create_no_op(),
}


def install(backend: ctypes.CDLL) -> None:
    backend.register_operators()
    vars(torch.cuda).update(CUDA_MODULE | RANDOM_MODULE)
    vars(torch.cuda.random).update(RANDOM_MODULE)
    torch.backends.cuda.enable_flash_sdp(False)
    _install_storages(backend)
    dist.Logger.set_runtime_stats_and_log = create_no_op()  # DDP has no CUDA timer
    initialize = partial(dist.init_process_group, "gloo")
    dist.init_process_group = lambda backend=None, *a, **k: initialize(*a, **k)


def _install_storages(backend: ctypes.CDLL) -> None:
    resize_on_host = torch.UntypedStorage.resize_

    def resize(storage, size):
        if storage.device.type != "cuda":
            return resize_on_host(storage, size)
        backend.resize_storage(ctypes.c_void_p(storage._cdata), ctypes.c_size_t(size))
        return storage

    torch.UntypedStorage.resize_ = resize
    torch.UntypedStorage.clone = torch.UntypedStorage.to = copy_storage
