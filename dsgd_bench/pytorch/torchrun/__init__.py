"""One MPI job from the processes that torchrun starts.

Each rank starts a small process that plays the part of ``mpiexec``: it answers the MPI
library's PMI requests on a socket pair, keeps their keys in torchrun's store, and stops
its rank when another one dies. A thread could not do this, because mpi4py holds the GIL
in ``MPI_Init``, and calls ``MPI_Finalize`` after the interpreter has ended.
"""
