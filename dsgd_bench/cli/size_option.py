"""``--size`` for the sweep, each of whose sizes is a study with its own results."""

import argparse
from pathlib import Path

from dsgd_bench.errors import ConfigError

SWEEP_SIZES = {"small": "sweep", "large": "sweep-large"}
"""The shipped study of each size."""


def select_sweep_size(arguments: argparse.Namespace) -> None:
    """Point `arguments` at the study that ``sweep --size NAME`` stands for.

    Raises
    ------
    ConfigError
        If the sweep has no such size, or the simulator cannot run it.
    """
    from dsgd_bench.config import shipped

    if arguments.size is None:
        return
    path = shipped.study_file(arguments.study)
    if not (shipped.is_shipped_study(path) and path.stem in SWEEP_SIZES.values()):
        return
    if arguments.size not in SWEEP_SIZES:
        raise ConfigError(
            f"the sweep has no size {arguments.size!r:.60}: give small (the default) "
            "or large"
        )
    is_simulated = arguments.nodes_of == "network"
    changes_compute = any(change.startswith("compute") for change in arguments.set)
    if arguments.size == "large" and is_simulated and not changes_compute:
        raise ConfigError(
            "the large sweep times its gradients on GPUs, which the simulator does not "
            "use: run or submit it, or simulate the default size"
        )
    arguments.study = Path(SWEEP_SIZES[arguments.size])
    arguments.set = [x for x in arguments.set if not x.startswith("benchmark.size=")]
