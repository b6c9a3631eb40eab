"""A rank without PyTorch: ``python -m MODULE [ACTION]``."""

import os
import re
import sys
from importlib import import_module
from pathlib import Path

from dsgd_bench.pytorch.job import world

if __name__ == "__main__":
    action = sys.argv[1] if sys.argv[1:] else ""
    if action == "import-first":
        import_module("mpi4py.MPI")
    fabric = world.connect()
    print(fabric.gather(fabric.rank), sorted(fabric.near), flush=True)
    fabric.barrier()
    if action == "list-segments":
        print(*re.findall(r"/dev/shm/\S+", Path("/proc/self/maps").read_text()))
    if action == "vanish":
        os._exit(0)
    if action == "raise":
        raise ValueError
    fabric.barrier()
