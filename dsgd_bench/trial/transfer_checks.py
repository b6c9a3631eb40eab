"""The choice of the elements whose transfers a trial checks."""

from dsgd_bench.exchanges.integrity.sample import choose_sample
from dsgd_bench.exchanges.shared_memory_sum import all_share_memory
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.problems.base import Problem
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trial.ballast import BallastedProblem


def choose_checked_elements(
    trial: Trial, problem: Problem, fabric: Fabric
) -> slice | None:
    """Return a sample of the trained parameters, or None if nothing is checked."""
    if fabric.size == 1 or trial.network is not None:
        return None
    # No library moves these vectors, and a real gradient may take only microseconds.
    if all_share_memory(fabric) and not trial.compute.seconds:
        return None
    if isinstance(problem, BallastedProblem):  # its zeros would prove nothing
        return choose_sample(problem.positions)
    return choose_sample(slice(0, problem.dimension, 1))
