"""The search for the first evaluation point at the target."""

from dsgd_bench.trial.scoring.target_search import EvaluationPoint, TargetSearch

POINTS = [EvaluationPoint(number, float(number)) for number in range(100)]


class LinearMargins:
    """An evaluator whose margins fall linearly and reach 0 at the given times."""

    batch = 1

    def __init__(self, average_time, worker_time):
        self._average_time, self._worker_time = average_time, worker_time
        self.averages, self.workers = set(), set()

    def average_margins(self, points):
        self.averages.update(point.number for point in points)
        return [self._average_time - point.time for point in points]

    def worker_margins(self, points):
        self.workers.update(point.number for point in points)
        return [self._worker_time - point.time for point in points]


def test_bisection_brackets_crossing_with_few_evaluations():
    evaluator = LinearMargins(37, 1000)
    search = TargetSearch(evaluator, cheap=False, all_reduce_seconds=0.0)
    search.advance(POINTS)
    assert search.done
    assert {36, 37} <= evaluator.averages
    assert len(evaluator.averages) <= 8


def test_median_worker_is_searched_until_all_reduce_would_end():
    evaluator = LinearMargins(37, 1000)
    search = TargetSearch(evaluator, cheap=False, all_reduce_seconds=20.0)
    search.advance(POINTS[:51])
    assert not search.done
    search.advance(POINTS[50:])
    assert search.done
    assert max(evaluator.workers) == 57
