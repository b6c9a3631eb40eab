"""The final loss with 16 bits on the wire, and the table of streaming DiLoCo.

Run as a script, it trains on the workload of reference.toml with 8 workers, at
the learning rates that were tuned for float32. It resumes from build/sixteen-bit.
"""

import tomllib
from itertools import product

from result_files import DATA, ROOT, markdown, read_rows

from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.loader import read_study
from dsgd_bench.tools.sample_factors.runs import run_to_end
from dsgd_bench.tools.sample_factors.workload import for_final_loss, inspect_workload
from dsgd_bench.tools.tuning.backends import SimulatorBackend

WORK = ROOT / "build" / "sixteen-bit"
FILE = "reference/sixteen-bit-losses.csv"

DTYPES = "float32", "bfloat16"
WORKERS, SEEDS, STEPS = 8, 3, 500

TUNED = {
    "allreduce": (0.0106, {}),
    "diloco": (0.00892, {"every": 30, "outer_lr": 1.0, "outer_momentum": 0.5}),
    "sgp": (0.0212, {}),
    "odsgd": (0.00892, {"servers": 1, "warmup": 0, "strength": 0.05}),
    "adpsgd": (0.03, {}),
    "dasgd": (0.0212, {}),
}
"""The learning rate and the settings of each algorithm."""


def trials(kind: str, dtype: str) -> list[Trial]:
    """Return one trial per seed."""
    reference = tomllib.loads(
        (ROOT / "configs/experiments/reference.toml").read_text("utf-8")
    )
    lr, settings = TUNED[kind]
    ranks = WORKERS + settings.get("servers", 0)
    tables = {name: reference[name] for name in ("compute", "network")} | {
        "study": {"ranks": ranks, "budget": {"steps": STEPS}, "repeats": SEEDS},
        "problem": reference["problem"] | {"batch": 4},
        "optimizer": reference["optimizer"] | {"lr": lr},
        "algorithm": {"kind": kind, "communication_dtype": dtype, **settings},
    }
    return list(read_study(tables, {}).trials)


def measure() -> None:
    """Write the data file."""
    WORK.mkdir(parents=True, exist_ok=True)
    workload = inspect_workload(trials("allreduce", DTYPES[0])[0])
    lines = ["algorithm,dtype,seed,validation_loss\n"]
    for kind, dtype in product(TUNED, DTYPES):
        for trial in trials(kind, dtype):
            if not (saved := WORK / trial_id(trial)).exists():
                run = run_to_end(SimulatorBackend(), for_final_loss(trial, workload))
                saved.write_text(f"{kind},{dtype},{trial.seed},{run.loss:.5f}\n")
            lines.append(saved.read_text())
    (DATA / FILE).write_text("".join(lines))


def streaming_table() -> str:
    """Return the step times of DiLoCo's forms under FSDP."""
    rows = (
        (row["variant"], row["step_ms"], f"{100 * float(row['computing']):.1f} %")
        for row in read_rows("reference/streaming-diloco.csv")
    )
    return markdown(("variant", "step [ms]", "computing"), rows)


TABLES = (streaming_table,)

if __name__ == "__main__":
    measure()
