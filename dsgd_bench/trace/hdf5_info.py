"""Version and build options of the HDF5 library."""

import h5py


def hdf5_build() -> tuple[str, bool]:
    """Return the h5py and HDF5 versions, and whether h5py has MPI support."""
    versions = f"h5py {h5py.version.version} with HDF5 {h5py.version.hdf5_version}"
    return versions, bool(h5py.get_config().mpi)
