"""The seeds and the device of searches and pilots."""

from msgspec import structs

from dsgd_bench.spec.trial import Trial

FIRST_SEARCH_SEED = 2**62 + 10**6
"""Seeds of searches start here, above the largest seed that a study can have."""


def move_to_cpu(trial: Trial) -> Trial:
    """Return a trial that computes on the CPU, as the simulator does."""
    if trial.compute.device == "cpu":
        return trial
    compute = structs.replace(trial.compute, device="cpu", precision="float32")
    return structs.replace(trial, compute=compute)
