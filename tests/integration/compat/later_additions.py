"""Inputs of the recorded commands that use the features added in 7fa615a9."""

from tests.integration.compat.additions import BASE

SETTINGS = """\
[measure]
target = { loss = 2.2 }
snapshots = 4
"""

INPUTS = {
    "factors.toml": """\
study = { ranks = 2, budget = { steps = 32 }, repeats = 2 }
problem = { kind = "softmax", batch = 8 }
optimizer = { lr = 2.0, schedule = { kind = "linear" } }
algorithm = { kind = ["allreduce", "sgp"] }
tune = { trials = 4, seeds = 1 }
""",
    "layers.toml": f"""{BASE}ranks = 4
ranks_per_worker = [1, 2]
[problem]
kind = "mlp"
[algorithm]
kind = ["allreduce", "powersgd"]
{SETTINGS}""",
    "choices.toml": f"""{BASE}ranks = 2
[problem]
kind = "softmax"
[algorithm]
kind = ["powersgd", "dpsgd"]
{SETTINGS}stop_at_target = true
[tune]
trials = 4
seeds = 1
fixed = ["optimizer.momentum"]
""",
    "customers.csv": "id;income;zone;region;plan\n"
    + "".join(
        f"c{i};{900 + 37 * i},5;{i % 3};{'nsw'[i % 3]};{'plus' if i > 30 else 'free'}\n"
        for i in range(60)
    ),
    "customers.toml": f"""{BASE}ranks = 2
[problem]
kind = "softmax"
file = "customers.csv"
label = "plan"
drop = ["id"]
categorical = ["zone"]
separator = ";"
decimal = ","
header = true
task = "classification"
scaling = "standard"
batch = 4
[algorithm]
kind = "allreduce"
[measure]
target = {{ loss = 0.65 }}
snapshots = 4
""",
}

STUDIES = {
    "layers": ["simulate", "layers.toml"],
    "choices-tuned": ["simulate", "choices-tuned.toml", "--set", "study.repeats=1"],
    "customers": ["simulate", "customers.toml"],
    "hierarchy": ["simulate", "hierarchy.toml", "--profile", "hierarchy.json"],
}
"""Results folder -> the command that writes it."""

INPUTS["hierarchy.toml"] = INPUTS["layers.toml"].replace("[1, 2]", "2")

EFFICIENCY = ["efficiency", "factors.toml", "-j", "1", "--out", "factors.csv"]

RECOMMENDATION = {"ranks": 4, "parameters": "1B", "bandwidth": 1e9}
"""The `Conditions` of the recorded prediction."""
