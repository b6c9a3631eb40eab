"""Study files for the tests of ``recommend``."""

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
