"""Record sweeps with contenders and confirmations, and their bundles and archive.

Run it like ``record_data.py``, with the name of the fixture as its argument. It needs
PyTorch.
"""

import subprocess
import sys
import time
from pathlib import Path

from tests.integration.compat import record_data

WORKLOAD = (
    *("simulate", "sweep", "--workload=workload.py:make", "--optimizer=adamw"),
    *("--batch=8", "--algorithms=adpsgd,sgp", "--slowdowns=delays"),
    *("--set=study.ranks=2", "--target-steps=40", "--gradient-time=2ms"),
    *("--contenders", "--confirm", "-j", "1"),
)
DIGITS = (
    *("simulate", "sweep", "--algorithms=adpsgd", "--slowdowns=delays"),
    *("--set=study.ranks=4", "--confirm", "-j", "1"),
)
FINISHED = {"workload": WORKLOAD, "digits": DIGITS}
SEARCH_RUNS_BEFORE_STOP = 2


def record_stopped_searches():
    """Stop the workload's sweep after its pilot and probes, during its searches."""
    command = [*record_data.COMMAND, *WORKLOAD, "--results=stopped"]
    folder = Path("stopped/sweep")
    with subprocess.Popen(command) as process:
        while len(list(folder.glob("_search*/*/READY"))) < SEARCH_RUNS_BEFORE_STOP:
            assert process.poll() is None
            time.sleep(0.01)
        process.terminate()
    assert not list(folder.glob("*/READY"))


if __name__ == "__main__":
    record_data.run("new", "workload", "workload.py")
    for name, command in FINISHED.items():
        output = record_data.run(*command, f"--results={name}")
        record_data.keep_figures(name, output)
        Path(f"{name}.out").write_text(output)
        record_data.record_bundle(f"{name}.tar.gz", name)
    record_data.run("archive", *(f"{name}/sweep" for name in FINISHED))
    record_stopped_searches()
    record_data.pack(sys.argv[1])
