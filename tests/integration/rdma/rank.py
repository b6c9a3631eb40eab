"""``dsgd-bench`` on a rank in the guest: ``rank.py [--no-data-check] ARGUMENTS``.

For each trial, ``queue-pairs.txt`` gets a line with the number of queue pairs at the
start of the clock, and the number that its steps have added.
"""

import re
import runpy
import subprocess
import sys
from pathlib import Path

from dsgd_bench.__main__ import main
from dsgd_bench.fabric import preflight
from dsgd_bench.trial import segments

run_steps = segments.run_steps


def list_queue_pairs(fabric):
    """Return the queue pairs of all ranks on rank 0; collective."""
    fabric.barrier()
    command = ["rdma", "resource", "show", "qp"]
    listing = "" if fabric.rank else subprocess.check_output(command, text=True)
    fabric.barrier()
    return set(re.findall(r"lqpn (\d+)", listing))


def run_counted_steps(steps, worker, *arguments, start_clock=None):
    if start_clock is None or worker.fabric.kind != "mpi":  # warm-up, simulated seeds
        return run_steps(steps, worker, *arguments, start_clock=start_clock)
    before = set()

    def count_and_start(*clock_arguments):
        before.update(list_queue_pairs(worker.fabric))
        return start_clock(*clock_arguments)

    elapsed = run_steps(steps, worker, *arguments, start_clock=count_and_start)
    added = list_queue_pairs(worker.fabric) - before
    if worker.rank == 0:
        with Path("queue-pairs.txt").open("a") as file:
            print(len(before), len(added), file=file)
    return elapsed


def provoke_stale_windows(_fabric):
    """Replace the preflight's test, by which time MPI is initialized."""
    from dsgd_bench.fabric.mpi import allocation

    module = runpy.run_path(str(Path(__file__).with_name("reused_heap.py")))
    allocation.allocate = module["allocate_on_released_memory"]
    # A repeated trial has another preflight, which must not wrap the allocation again.
    preflight.check_transfers = lambda _fabric: None


if __name__ == "__main__":
    sys.modules["matplotlib"] = None  # the figures would take longer than the trials
    segments.run_steps = run_counted_steps
    if "--no-data-check" in sys.argv:
        sys.argv.remove("--no-data-check")
        preflight.check_transfers = provoke_stale_windows
    sys.exit(main())
