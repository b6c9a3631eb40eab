"""``dsgd-bench`` with a census after each trial: ``MODULE FOLDER ARGUMENT...``.

Each rank writes one line of JSON per trial to a file in the folder.
"""

import gc
import json
import sys
import tracemalloc
from pathlib import Path

from dsgd_bench.__main__ import main
from dsgd_bench.config.naming import describe_trial
from dsgd_bench.study import inside_job
from tests.integration.torch.ranks import census

MODEL_BYTES = 2**16
"""Lower bound on the size of the test's model."""

run_trial = inside_job._run_trial_on_ranks


def run_and_count(fabric, job, *arguments):
    if (folder / f"census-{fabric.rank}").exists():  # the first trial imports a lot
        tracemalloc.start()
    result = run_trial(fabric, job, *arguments)
    record = describe_trial(job.trial), census.count_resources(MODEL_BYTES)
    tracemalloc.stop()
    with (folder / f"census-{fabric.rank}").open("a") as file:
        print(json.dumps(record), file=file)
    return result


if __name__ == "__main__":
    folder = Path(sys.argv.pop(1))
    inside_job._run_trial_on_ranks = run_and_count
    gc.freeze()  # the imports would make each collection slow
    sys.exit(main())
