# The suite with MPICH from conda-forge. From the root of the repository:
#
#   conda env create --file contrib/conda/environment.yml
#
# mpi4py and h5py are conda's, so that pip does not put a second MPI beside them. For
# the site's MPI take mpich=*=external_* (or openmpi=*=external_*) instead of mpich.
name: dsgd-bench
channels:
  - conda-forge
  - nodefaults
dependencies:
  - python>=3.11
  - pip
  - c-compiler # for the C kernels
  - setuptools>=77
  - mpich
  - mpi4py>=4.1
  - h5py>=3.11
  - numpy>=2.0
  - greenlet>=3.0
  - jinja2>=3.1
  - msgspec>=0.21
  - rich>=13.7
  - threadpoolctl>=3.5
  - matplotlib-base>=3.9
  - pandas>=2.2.2
  - xarray>=2024.6
  - h5netcdf>=1.3
  - pip:
      - ../..
