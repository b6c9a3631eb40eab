"""The ``doctor`` command."""

import pytest


@pytest.mark.library
@pytest.mark.slow
def test_reports_the_mpi_library_and_rma_progress(dsgd_bench):
    process = dsgd_bench("doctor")
    assert process.returncode == 0, process.stdout + process.stderr
    for word in ("libmpi", "thread level", "accumulate, same node", "HDF5"):
        assert word in process.stdout
