"""The ``doctor`` command."""

import pytest

from dsgd_bench.host import mpi_bugs


@pytest.mark.library
@pytest.mark.slow
def test_reports_the_mpi_library_and_rma_progress(dsgd_bench):
    process = dsgd_bench("doctor")
    assert process.returncode == 0, process.stdout + process.stderr
    for word in ("libmpi", "thread level", "accumulate, same node", "HDF5"):
        assert word in process.stdout


@pytest.mark.slow
def test_a_request_for_gpu_aware_mpi_fails_with_mpich(dsgd_bench, tmp_path):
    machine = tmp_path / "machine.toml"
    machine.write_text('gpu.transport = "gpu-aware"\n')
    process = dsgd_bench("doctor", "--machine", str(machine))
    if not mpi_bugs.installed_wheel() or "(mpich)" not in process.stdout:
        pytest.skip("another library than MPICH's wheel may be GPU-aware")
    assert "is not GPU-aware" in " ".join(process.stdout.split())
    assert process.returncode == 1
