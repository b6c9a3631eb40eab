"""Write the adapters' checkpoints of a release: ``mpiexec -n 2 python THIS_FILE``.

Each framework's folder holds its checkpoint after the first epoch, in the middle of a
round of DiLoCo, and the weights at the end of the uninterrupted run.
"""

import shutil
from pathlib import Path

import torch

from dsgd_bench.pytorch import get_rank, init_process_group
from tests.integration.torch.ranks import framework_runs as runs

METHOD = "diloco", {"every": 5}
FINAL_WEIGHTS = "final.pt"

if __name__ == "__main__":
    init_process_group("gloo")
    for train in runs.FRAMEWORKS:
        run = runs.Run(Path(train.__name__), *METHOD)
        train(run)
        torch.distributed.barrier()
        if get_rank() == 0:
            for later in sorted(run.folder.iterdir())[1:]:
                shutil.rmtree(later) if later.is_dir() else later.unlink()
            torch.save(runs.weights(run.model), run.folder / FINAL_WEIGHTS)
