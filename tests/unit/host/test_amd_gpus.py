"""Discovery of AMD GPUs in a mock of the driver's topology, and their selection."""

import pytest

from dsgd_bench.host import amd_gpus, placement

FIRST, SECOND, THIRD = "0 at 0000:c1:00.0", "1 at 0000:c6:00.0", "2 at 0001:d1:02.3"


@pytest.fixture
def gpus(tmp_path):
    nodes = {
        0: "cpu_cores_count 64\nsimd_count 0\nlocation_id 0\n",
        2: f"simd_count 440\nlocation_id {0xC100}\ndomain 0\nunique_id {0xA1}\n",
        3: f"simd_count 440\nlocation_id {0xC600}\ndomain 0\nunique_id {0xB2}\n",
        4: None,  # another job's
        10: f"simd_count 440\nlocation_id {0xD113}\ndomain 1\n",
    }
    for number, properties in nodes.items():
        (tmp_path / str(number)).mkdir()
        if properties:
            (tmp_path / str(number) / "properties").write_text(properties)
    return amd_gpus.find_gpus(tmp_path)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, ""),
        ({"ROCR": "0,1,2"}, f"{FIRST}, {SECOND}, {THIRD}"),
        ({"ROCR": "GPU-00000000000000B2"}, SECOND),
        ({"ROCR": "0,7,1"}, FIRST),
        ({"CUDA": "2"}, THIRD),
        ({"HIP": "1", "CUDA": "2"}, SECOND),
        ({"ROCR": "1,2", "HIP": "1"}, THIRD),
        ({"ROCR": "2", "CUDA": "2"}, "none"),
    ],
)
def test_hip_selects_among_the_gpus_of_rocr(gpus, settings, expected):
    variables = {f"{name}_VISIBLE_DEVICES": text for name, text in settings.items()}
    assert amd_gpus.describe_visible(variables, gpus) == expected


def test_a_host_without_the_driver_has_no_gpus(tmp_path):
    assert amd_gpus.find_gpus(tmp_path / "missing") == []


def test_the_placement_records_the_gpu_that_slurm_has_bound(
    gpus, tmp_path, monkeypatch
):
    monkeypatch.setattr(amd_gpus, "find_gpus", lambda: gpus)
    monkeypatch.setattr(placement, "NVIDIA_GPUS_FOLDER", tmp_path / "missing")
    monkeypatch.delenv("HIP_VISIBLE_DEVICES", raising=False)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.setenv("ROCR_VISIBLE_DEVICES", "1")
    assert placement.local_placement("host").gpu == SECOND
