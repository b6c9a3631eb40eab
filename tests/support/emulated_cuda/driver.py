"""Python binding of `driver.h`."""

import ctypes
import os
from collections.abc import Callable
from ctypes import c_bool, c_char_p, c_int, c_long, c_size_t, c_void_p
from typing import Any

from tests.support.emulated_cuda import build

DEVICES = 4
DEVICE_BYTES = 80 * 2**30
PER_THREAD_STREAM = 2


def _bind(name: str, result: type | None, *arguments: type) -> Callable[..., Any]:
    """Return a function that keeps the GIL, because it never blocks for long."""
    return ctypes.PYFUNCTYPE(result, *arguments)((f"gpu_{name}", build.load_driver()))


get_device = _bind("get_device", c_int)
set_device = _bind("set_device", None, c_int)

allocated = _bind("allocated", None, c_int, c_void_p, c_size_t)
freed = _bind("freed", None, c_int, c_void_p, c_size_t)
live_bytes = _bind("live_bytes", c_long, c_int)
peak_bytes = _bind("peak_bytes", c_long, c_int)
reset_peak = _bind("reset_peak", None, c_int)
capacity = _bind("capacity", c_long)
set_capacity = _bind("set_capacity", None, c_long)
free_bytes = _bind("free_bytes", c_long, c_int)
cached_bytes = _bind("cached_bytes", c_long, c_int)
empty_cache = _bind("empty_cache", None)
pin = _bind("pin", None, c_void_p, c_size_t)
unpin = _bind("unpin", None, c_void_p)
is_pinned = _bind("is_pinned", c_bool, c_void_p)

launch = _bind("launch", None, c_long)
access = _bind("access", None, c_long, c_char_p, c_void_p, c_size_t, c_bool)
copied_to_host = _bind("copied_to_host", None, c_long, c_void_p, c_size_t)
copied_from_host = _bind("copied_from_host", None, c_long, c_void_p, c_size_t)

map_host = _bind("map", None, c_void_p, c_size_t)
unmap_host = _bind("unmap", None, c_void_p)
is_on_device = _bind("is_on_device", c_bool, c_void_p)
crossed_bus = _bind("crossed_bus", None, c_size_t)
bus_bytes = _bind("bus_bytes", c_long)
mapped_bytes = _bind("mapped_bytes", c_long)

create_stream = _bind("create_stream", c_long)
record_event = _bind("record_event", c_void_p, c_long)
destroy_event = _bind("destroy_event", None, c_void_p)
wait_event = _bind("wait_event", None, c_long, c_void_p)
observe_event = _bind("observe_event", None, c_void_p)
synchronize_event = _bind("synchronize_event", None, c_void_p)
synchronize_stream = _bind("synchronize_stream", None, c_long)
synchronize_device = _bind("synchronize_device", None)

synchronizations = _bind("synchronizations", c_long)
_take_races = _bind("take_races", c_size_t, c_char_p, c_size_t)


def list_visible_devices() -> list[int]:
    """Return the node's numbers of the devices that this process sees."""
    listed = os.environ.get("CUDA_VISIBLE_DEVICES")
    if listed is None:
        return list(range(DEVICES))
    return [int(number) for number in listed.split(",") if number]


def take_races() -> list[str]:
    """Return a description of each kind of race since the last call."""
    text = ctypes.create_string_buffer(2**16)
    length = _take_races(text, len(text))
    return text.raw[:length].decode().splitlines()
