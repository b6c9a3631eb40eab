"""A short time slice, with which a polling thread gets a busy core when it wakes up.

Linux lets a computing thread finish its slice, which takes milliseconds, unless the
thread that wakes up has a shorter one. Any thread may ask for that since Linux 6.12.
Its share of the core stays the same. See sched_setattr(2).
"""

import ctypes
import os
import platform
import struct
import sys

SLICE_NANOSECONDS = 100_000
"""The shortest slice that Linux grants."""

SCHED_SETATTR = {"x86_64": 314, "aarch64": 274, "ppc64le": 355}
"""The number of the system call, for which glibc had no function before 2.41."""

ATTRIBUTES = struct.Struct("IIQiIQQQ")
"""``sched_attr``: size, policy, flags, nice, priority, runtime, deadline and period."""

_LIBC = ctypes.PyDLL(None)  # keeps the GIL, since getting it back can take longer


def set_time_slice(*, is_short: bool) -> None:
    """Give the calling thread a short or the usual slice, if the system allows it."""
    number = SCHED_SETATTR.get(platform.machine())
    if sys.platform != "linux" or number is None:
        return
    policy, nice = os.sched_getscheduler(0), os.getpriority(os.PRIO_PROCESS, 0)
    if policy == os.SCHED_OTHER:
        runtime = SLICE_NANOSECONDS if is_short else 0
        values = ATTRIBUTES.size, policy, 0, nice, 0, runtime, 0, 0
        _LIBC.syscall(number, 0, ATTRIBUTES.pack(*values), 0)
