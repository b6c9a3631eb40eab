"""The description of the HDF5 library."""

import h5py

from dsgd_bench.trace.hdf5_info import hdf5_build


def test_reports_both_versions_and_mpi_support():
    versions, has_mpi = hdf5_build()
    assert h5py.__version__ in versions
    assert h5py.version.hdf5_version in versions
    assert has_mpi == h5py.get_config().mpi
