"""Best-against-best comparison of hand-written sweeps."""

import pytest

from dsgd_bench.analysis.sweeps import compare_best
from tests.support.runs.tuned_runs import runs, straggler_study, study_of, swept_study


def test_compares_the_best_configuration_of_each_algorithm():
    first, second = compare_best(swept_study().configs)
    assert first.config.algorithm == "allreduce, lr 0.4"
    assert (second.config.algorithm, second.candidates) == ("adpsgd, lr 0.1", 2)
    assert second.comparison.ratio.value == pytest.approx(2.0)


def test_tuned_studies_and_different_graphs_are_not_sweeps():
    assert compare_best(straggler_study().verdicts[0].configs) == []
    graphs = [
        runs("dpsgd", 1.0, lr=0.1, tuned=False, settings={"graph": graph})
        for graph in ("ring", "complete")
    ]
    study = study_of(runs("allreduce", 2.0, lr=0.1, tuned=False), *graphs)
    assert compare_best(study.configs) == []
