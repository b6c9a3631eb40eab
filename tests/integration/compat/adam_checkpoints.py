"""Record checkpoints of trials with Adam.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import sys
from functools import partial
from pathlib import Path

from tests.integration.compat import long_trials, record_data

WHOLE = {
    "allreduce": 'kind = "allreduce"',
    "constant": 'kind = "dcasgd", variant = "constant"',
}
INCOMPLETE = {
    "odsgd": 'kind = "odsgd", warmup = 2',
    "dcasgd": 'kind = "dcasgd", variant = "adaptive"',
}
"""Study -> its algorithm table. Format 4 lacks Adam's second moment for these."""

if __name__ == "__main__":
    text = long_trials.STUDY.replace("0.3, momentum = 0.5", '0.01, kind = "adam"')
    for study, table in (WHOLE | INCOMPLETE).items():
        Path(f"{study}.toml").write_text(f"{text}algorithm = {{ {table} }}\n")
        long_trials.run_trial(study, "results", partial(next, iter([False] * 7), True))
    for shard in Path("results").glob("*/*/rank-*.h5"):
        shard.unlink()  # as `dsgd-bench run` does before it resumes
    record_data.pack(sys.argv[1])
