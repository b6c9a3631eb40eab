"""Record a folder of three commands: a mistaken target, its correction, another size.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import sys
from pathlib import Path

from tests.integration.compat import record_data

COMMANDS = (["--set=measure.target.loss=1.9"], [], ["--set=study.ranks=2"])

if __name__ == "__main__":
    study = record_data.write_study("corrected", ["allreduce", "adpsgd"])
    for options in COMMANDS:
        record_data.run("simulate", study, "-j", "1", *options)
    record_data.run("archive", "results/corrected")
    record_data.record_bundle("bundle.tar.gz", "results/corrected")
    Path(study).unlink()
    record_data.pack(sys.argv[1])
