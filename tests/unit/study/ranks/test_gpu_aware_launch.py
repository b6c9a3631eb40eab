"""The launches of the test of GPU-aware MPI, and their sizes."""

import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.fabric.gpu.gpu_aware_verdict import Verdict
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import gpu_aware_launch


@pytest.mark.parametrize(("failure", "sizes"), [("", [80, 120]), ("wrong data", [80])])
def test_a_passed_test_is_repeated_for_a_larger_model(
    failure, sizes, tmp_path, monkeypatch
):
    def launch_test(trial, machine, nbytes, log):
        tested.append(nbytes)
        return Verdict(failure, failure)

    def resize(parameters):
        compute = structs.replace(trial.compute, device="cuda", parameters=parameters)
        problem = structs.replace(trial.problem, dtype="float32")
        return structs.replace(trial, ranks=2, compute=compute, problem=problem)

    tested, trial = [], read_study("smoke").trials[0]
    monkeypatch.setattr(gpu_aware_launch, "_verdicts", {})
    monkeypatch.setattr(gpu_aware_launch, "_launch_test", launch_test)
    for parameters in 10, 20, 30, 10:
        trials = resize(parameters), Machine(), [resize(20)]
        gpu_aware_launch.find_verdict(*trials, tmp_path)
    assert tested == sizes
