"""Record bundles of the standard benchmark, a sweep, and a study that was corrected.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import shutil
import sys
import tarfile
from pathlib import Path

from dsgd_bench import __version__
from tests.integration.compat import record_data

STUDY = """\
study = { ranks = [2, 4], budget = { epochs = 4 } }
problem = { kind = "softmax", data = "generated", samples = 96, batch = 4 }
optimizer = { lr = 0.1, reference_batch = 8 }
compute = { mode = "emulated", seconds = 0.004 }
slowdown = { kind = "constant", ranks = [0], factor = [1, 10] }
measure = { target = { loss = 1.5 }, snapshots = 8 }
algorithm = { kind = ["allreduce", "allreduce-balanced", "adpsgd"] }
"""

BENCHMARK = (
    "standard --nodes 4 --parameters 47616 --gradient-time 50ms"
    " --batch 2 --samples 2684 --set study.repeats=1 --set slowdown.kind=none"
    ' --set algorithm.kind=["allreduce","osgp"]'
)

SLOW_LINKS = "--bandwidth 11M"
if __version__ == "0.6.0":
    SLOW_LINKS = "--set network.inter_node.bandwidth=11e6"

ONE_CONDITION = "grid.toml --set study.ranks=2 --set slowdown.factor=10"

COMMANDS = {
    "standard": [f"{BENCHMARK} {SLOW_LINKS}"],
    "sweep": ["grid.toml"],
    "corrected": [ONE_CONDITION, f"{ONE_CONDITION} --set measure.target.loss=1.7"],
}
if __version__ in ("0.11.0", "0.12.0"):  # they disagree on the column `printed`
    COMMANDS = {
        "sweep": [
            "sweep --algorithms sgp --slowdowns none,4x --set study.ranks=2"
            " --set measure.target.loss=2.0 --set study.budget.samples=80"
        ]
    }

if __name__ == "__main__":
    Path("grid.toml").write_text(STUDY)
    for name, commands in COMMANDS.items():
        for command in commands:
            record_data.run("simulate", "-j", "1", *command.split())
        bundle = Path(f"{name}.tar.gz")
        record_data.record_bundle(bundle, "results")
        with tarfile.open(bundle) as archive:  # its files compress better together
            archive.extractall(filter="data")
        bundle.unlink()
        shutil.rmtree("results")
    # `record_data.pack` would omit the pages.
    with tarfile.open(f"{sys.argv[1]}.tar.xz", "w:xz") as fixture:
        for name in COMMANDS:
            fixture.add(name)
