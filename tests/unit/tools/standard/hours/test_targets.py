"""The targets of the benchmark's sizes, against their sources."""

import numpy as np
import pytest

from dsgd_bench.config import shipped, tuned
from dsgd_bench.tools.sample_factors import batch_law
from dsgd_bench.tools.standard.hours.targets import TARGETS

MLPERF_EPOCHS = {  # the mean at each global batch in rcps_resnet.json of version 2.1
    1632: 35.0,
    3264: 35.2,
    4096: 40.0,
    8192: 42.0,
    13056: 45.4,
    32768: 56.0,
    49152: 68.0,
    58880: 79.9,
    65536: 84.5,
    67840: 85.9,
}


def samples_at(size, batch):
    return TARGETS[size].least_samples * (1 + batch / TARGETS[size].critical_batch)


def test_every_size_has_a_target():
    sizes = tuned.load_study_file(shipped.STUDIES / "standard.toml")["size"]
    assert TARGETS.keys() == sizes.keys()


def test_small_needs_the_steps_of_its_paper():
    assert samples_at("small", 128) / 128 == pytest.approx(64_000)


def test_medium_follows_the_reference_convergence_points():
    epochs = samples_at("medium", np.array(list(MLPERF_EPOCHS))) / 1_281_167
    assert epochs == pytest.approx(list(MLPERF_EPOCHS.values()), rel=0.07)


def test_large_follows_the_critical_batch_law():
    _, samples, critical_batch, *_ = TARGETS["large"]
    expected = batch_law.critical_batch(512 * samples) / 512
    assert critical_batch == pytest.approx(expected, rel=0.005)
