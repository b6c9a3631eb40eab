"""Inputs of the recorded commands that use the features added in 32a2772e."""

from tests.integration.compat.additions import BASE

INPUTS = {
    "pauses.toml": """\
study = { ranks = 2, budget = { steps = 16 } }
problem = { kind = "quadratic", dimension = 6 }
optimizer = { lr = 0.05 }
compute = { mode = "emulated", seconds = 0.002, fixed_fraction = 0.25 }
measure = { target = { loss = 1.7 }, snapshots = 4 }
algorithm = [
    { kind = "allreduce-balanced" },
    { kind = "adpsgd", communication_dtype = "bfloat16" },
]
[slowdown]
kind = "pause"
ranks = [0]
start = 0.004
duration = 0.006
period = 0.02
[network]
preset = "ethernet-10"
staging = { bandwidth = 1e10, host_rate = 5e9 }
""",
    "partitions.toml": """\
launcher = ["srun", "-n", "{ranks}"]
[slurm]
template = "mpich.sbatch.j2"
time = "01:00:00"
ranks_per_node = 1
partitions = { small = 2, large = 64 }
""",
    "partial.toml": f"""{BASE}ranks = [2, 3]
[problem]
kind = "quadratic"
dimension = 6
[algorithm]
kind = "allreduce"
""",
}

PAUSES = ["simulate", "pauses.toml"]

SUBMIT = ["submit", "partial.toml", "--machine=partitions.toml", "--results=queued"]

RECOMMEND = [
    *("recommend", "--ranks", "4", "--parameters", "1B", "--bandwidth", "1Gbit/s"),
    *("--json", "plans.json", "--script", "train.py", "--baseline-script", "ddp.py"),
]

PAPERS = ["papers", "DASGD", "--quick", "-j", "1"]
PAPER_TABLES = "claims.csv", "training.csv"
