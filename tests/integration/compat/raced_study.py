"""Record the answer of a small race, without the runs that it does not show.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import shutil
import sys
from pathlib import Path

from tests.integration.compat import record_data

STUDY = """\
study = { ranks = 2, reference_ranks = 2 }
problem = { kind = "softmax", data = "digits", batch = 16 }
algorithm = { kind = ["allreduce", "adpsgd"] }
compute = { mode = "emulated", seconds = 0.001 }
slowdown = { kind = "constant", ranks = [0], factor = 10 }
measure = { snapshots = 8 }
tune = { pilot = true }
"""

FOLDER = Path("results/raced")

if __name__ == "__main__":
    Path("raced.toml").write_text(STUDY)
    record_data.run("simulate", "raced.toml", "-j1", "--target-steps=12")
    for path in FOLDER.iterdir():
        if path.name.startswith("_") or path.name == "figures":
            shutil.rmtree(path)
        elif path.is_file() and path.name not in ("commands.json", "summary.json"):
            path.unlink()
    Path("raced.toml").unlink()
    record_data.pack(sys.argv[1])
