"""Transports for vectors in GPU memory: host staging, CUDA IPC and GPU-aware MPI."""
