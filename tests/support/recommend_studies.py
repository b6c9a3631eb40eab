"""Study files for the tests of ``recommend``."""

TWO_ALGORITHMS_STUDY = """
[study]
ranks = 2
budget = { steps = 10 }
[problem]
kind = "quadratic"
samples = 10_000
batch = 2
[algorithm]
kind = ["allreduce", "adpsgd"]
[compute]
mode = "emulated"
seconds = 0.1
[slowdown]
kind = "constant"
"""

CUSTOM_STUDY = """
[study]
ranks = [2, 8]
budget = { epochs = 1.0 }
zip = [["ranks", "network.preset"]]
[problem]
kind = "softmax"
data = "generated"
samples = 640
batch = 16
[algorithm]
kind = ["allreduce", "localsgd"]
[slowdown]
kind = "constant"
ranks = [1]
factor = [2, 5]
[compute]
mode = "emulated"
seconds = [0.1, 0.2]
[network]
preset = ["ethernet-10", "ethernet-100"]
"""

SOFTMAX_STUDY = """
[study]
ranks = 4
budget = { steps = 20 }
[problem]
kind = "softmax"
data = "generated"
features = 20
samples = 1000
batch = 16
[optimizer]
lr = 1.5
[algorithm]
kind = ["sgp", "asgd"]
[measure]
target = { loss = 0.9 }
"""
