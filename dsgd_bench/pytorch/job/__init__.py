"""The MPI job of a training script: its ranks, collectives and failures."""
