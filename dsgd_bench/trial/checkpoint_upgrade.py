"""The optimizer's state in checkpoints before format 5.

Its arrays had no prefix there, so an algorithm's array of the same name replaced them.
"""

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.io import printing
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace.checkpoint import Arrays
from dsgd_bench.trial.optimizer import STATE_PREFIX

ADAM_ARRAYS = "mean gradient", "mean square", "updates"


def upgrade_optimizer_arrays(arrays: Arrays, trial: Trial, fabric: Fabric) -> None:
    """Rename the optimizer's `arrays`, or drop them if one is lost; collective."""
    spec = trial.optimizer
    if spec.uses_torch:
        return
    needed = {"velocity"} if spec.momentum else set()
    needed.update(ADAM_ARRAYS if spec.kind != "sgd" else ())
    former = {x for x in needed if x in arrays and STATE_PREFIX + x not in arrays}
    if not fabric.agree(bool(former), any):
        return
    from dsgd_bench.trial import resume_probe  # lazy: it imports the simulator

    kept = resume_probe.find_kept_names(trial) if fabric.rank == 0 else set()
    lost = needed & fabric.gather(kept)[0]
    renamed = {STATE_PREFIX + name: arrays.pop(name) for name in former - lost}
    if not lost:
        arrays.update(renamed)
    elif fabric.rank == 0:
        printing.print_stderr(
            f"warning: the checkpoint of {trial.algorithm.kind} lacks the "
            f"'{min(lost)}' of {spec.kind}, which release 0.5.0 and earlier did not "
            "save, so the optimizer starts anew. Every earlier pause lost it too: for "
            "a valid result, remove the trial's folder and run it again"
        )
