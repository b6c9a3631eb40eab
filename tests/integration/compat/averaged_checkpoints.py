"""Record the checkpoints of long trials and a job, with a running average.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import sys
from pathlib import Path

from tests.integration.compat import long_trials, record_data

if __name__ == "__main__":
    for name, (kind, measure, method, calls) in long_trials.STOPPED.items():
        averaged = f"{measure}, average_window = 0.1"
        stop_after = 1 if method == "evaluate" else calls  # few models are evaluated
        long_trials.record_stopped(name, kind, averaged, method, stop_after)
    Path("failures.toml").write_text(long_trials.STUDY + long_trials.FAILURES)
    submit = "submit", "failures.toml", "--machine=slurm-cpu", "--results=queued"
    record_data.record_job(*submit, "--set=measure.average_window=0.1")
    record_data.pack(sys.argv[1])
