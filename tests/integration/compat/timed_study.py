"""Record a simulated study of ``--timing-only``, with its FOM lines.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import sys

from tests.integration.compat import record_data

if __name__ == "__main__":
    study = record_data.write_study("timed", ["allreduce", "sgp"])
    output = record_data.run("simulate", study, "--timing-only", "-j1")
    record_data.keep_figures("timed", output)
    record_data.pack(sys.argv[1])
