"""Tests of dsgd_bench; docs/developers/architecture.md explains the layout.

To keep a test cheap, use the fixture `no_figures`, and `for_each_representative`
instead of all algorithms. Kill or suspend ranks at the named points of
``tests/support/faults/``, never after a delay.

Mutation tests patch known bugs into the source, so update them when you edit a patched
line. Only the core algorithms' contracts run on every MPI launch. After changing
another algorithm's communication, run
``make suite-mpi-sizes suite-mpi-transports test-nccl AND_NO_RIVALS=``.

The fixture `gpu_job` runs checks on real or emulated GPUs. The docstrings of
``tests/support/emulated_cuda/`` and ``tests/support/gpu/mock_gpu.py`` say which faults
the emulation can detect.
"""
