"""The target of a job that is counted in samples or in tokens."""

from dataclasses import replace

import pytest

from dsgd_bench.analysis.aggregation import trial_info
from dsgd_bench.config import read_study
from dsgd_bench.config.standard import job_units
from dsgd_bench.tools.sample_factors import batch_law
from dsgd_bench.tools.standard.hours.prediction import find_target


def target_of(*commands, batch=4, length=0, model="GPT"):
    """Return the target after each command has overridden the report settings."""
    changes = {
        "algorithm.kind": "osgp",
        "slowdown.kind": "none",
        "benchmark.model": model,
        "problem.batch": batch,
        "problem.tokens_per_sample": length,
    }
    info = trial_info(read_study("standard", changes).trials[0], "")
    for command in commands:
        given = {f"benchmark.{name}": value for name, value in command.items()}
        info = replace(info, factors=job_units.override(info.factors, given))
    return find_target(info)


@pytest.mark.parametrize(("batch", "length"), [(8192, 0), (4, 2048)])
def test_tokens_get_the_critical_batch_of_recommend(batch, length):
    target = target_of(
        {"tokens": 2e10, "global_batch": 1e6}, batch=batch, length=length
    )
    counts = batch, target.least_samples, target.present_batch, target.critical_batch
    in_tokens = [count * target.tokens_per_sample for count in counts]
    assert in_tokens == pytest.approx([8192, 2e10, 1e6, batch_law.critical_batch(2e10)])
    assert target.assumes_critical_batch


@pytest.mark.parametrize("samples", [4, 100, 2684, 27_700, 1e6])
def test_a_short_run_gets_at_least_the_root_of_its_samples(samples):
    expected = max(samples**0.5, 4)
    assert target_of({"samples": samples}).critical_batch == pytest.approx(expected)
    assert target_of({"tokens": 128 * samples}, length=128).critical_batch >= expected


@pytest.mark.parametrize("samples", [1e6, 1e7])
def test_the_assumed_steps_of_a_long_run_have_no_unit(samples):
    coarse = target_of({"samples": samples})
    fine = target_of({"samples": 2048 * samples}, batch=4 * 2048)
    assert fine.critical_batch == pytest.approx(2048 * coarse.critical_batch)
    assert coarse.critical_batch >= 4


@pytest.mark.parametrize("unit", ["samples", "tokens"])
@pytest.mark.parametrize("count", [1e5, 1e6, 1e7])
def test_no_batch_ends_a_short_run_in_a_few_steps(unit, count):
    target = target_of({unit: count}, batch=512)
    assert target.least_samples / target.critical_batch >= 50


@pytest.mark.parametrize("length", [{}, {"samples": 1e6}, {"tokens": 1e6}])
def test_only_a_given_critical_batch_is_below_the_batch_of_the_user(length):
    job = length | {"global_batch": 100_000}
    guessed = target_of(job)
    assert guessed.critical_batch == guessed.present_batch <= guessed.batch_limit
    assert guessed.assumes_critical_batch
    assert target_of(job | {"critical_batch": 8}).critical_batch == 8


def test_another_unit_replaces_the_length_and_converts_the_stored_batches():
    samples = {"samples": 1e6, "critical_batch": 500, "global_batch": 64}
    tokens = {"tokens": 2e8, "critical_batch": 50_000, "global_batch": 6400}
    in_samples = target_of(samples, length=100)
    assert target_of(tokens, {"samples": 1e6}, length=100) == in_samples
    assert not in_samples.tokens_per_sample
    in_tokens = target_of(tokens, length=100)
    assert target_of(samples, {"tokens": 2e8}, length=100) == in_tokens


def test_only_an_own_model_gets_assumptions():
    assert target_of().optimizer == "adamw"
    assert target_of({"optimizer": "sgd"}).optimizer == "sgd"
    resnet = target_of({"samples": 1e6}, model="ResNet-50")
    assert (resnet.optimizer, resnet.critical_batch) == ("sgd", 47_000)
