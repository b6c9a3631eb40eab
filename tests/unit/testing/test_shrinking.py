"""The search for the smallest case that violates a contract."""

from dsgd_bench.testing import Contract, ContractError
from dsgd_bench.testing.shrinking import find_smallest_violation


def fails_late_on_three_ranks(case):
    if case.size >= 3 and case.seed >= 1 and case.steps(10) >= 4:
        raise ContractError("failed", step=case.steps(10))


def test_shrinks_ranks_then_steps_then_seed():
    contract = Contract(fails_late_on_three_ranks)
    violation = find_smallest_violation(contract, "allreduce", (1, 2, 3, 4), range(3))
    assert (violation.case.size, violation.error.step, violation.case.seed) == (3, 4, 1)
    assert find_smallest_violation(contract, "allreduce", (1, 2), range(3)) is None
