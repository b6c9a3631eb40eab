"""Second largest eigenvalue modulus of a mixing matrix, by FFT or Arnoldi iteration.

If all ranks send to the same offsets on a periodic grid, as in a ring, torus or
hypercube, the eigenvectors are Fourier modes, and the FFT of rank 0's column gives all
eigenvalues. For other graphs, Arnoldi iteration (W. E. Arnoldi, Quart. Appl. Math. 9,
1951) needs only matrix-vector products. Neither method builds the dense matrix.
"""

from collections.abc import Mapping, Sequence

import numpy as np
from numpy.typing import NDArray

Matrix = NDArray[np.float64]
Vector = NDArray[np.float64]

CooMatrix = tuple[NDArray[np.intp], NDArray[np.intp], Vector]
"""A sparse matrix in coordinate (COO) format: rows, columns and values."""

EXACT_TOLERANCE = 1e-12
"""Tolerance within which the product over a period counts as exact averaging."""

CHECK_ITERATIONS = (30, 60, 120, 180, 240, 300)
"""Iteration counts at which convergence is tested."""

RESIDUAL_TOLERANCE = 1e-6
"""Residual norm below which an eigenvalue counts as converged."""


def second_modulus_fft(
    columns: Sequence[Mapping[int, float]], grid: tuple[int, ...]
) -> float:
    """Return the per-step second largest eigenvalue modulus of a grid graph, by FFT.

    Parameters
    ----------
    columns : sequence of mappings
        For each step of the period, rank 0's column of the mixing matrix.
    grid : tuple of int
        Shape of the periodic grid, with rank 0 at the origin.
    """
    eigenvalues = np.ones(grid, complex)
    for weights in columns:
        column = np.zeros(grid)
        column.flat[list(weights)] = list(weights.values())
        eigenvalues = eigenvalues * np.fft.fftn(column)
    if np.ptp(np.fft.ifftn(eigenvalues).real) < EXACT_TOLERANCE:
        return 0.0  # the root below would amplify rounding error
    moduli = np.sort(np.abs(eigenvalues), axis=None)
    return float(moduli[-2] ** (1 / len(columns)))


def second_modulus_arnoldi(
    cycle: Sequence[CooMatrix], size: int, *, symmetric: bool
) -> float | None:
    """Return the second largest eigenvalue modulus by Arnoldi iteration, or None.

    A column-stochastic matrix preserves the subspace of zero-sum vectors, which
    excludes its eigenvalue 1, so the iteration runs in that subspace. None means that
    it did not converge because too many eigenvalues have almost the same modulus.

    Parameters
    ----------
    cycle : sequence of CooMatrix
        Column-stochastic factors of the matrix, in the order in which they are applied.
    """
    eigen = np.linalg.eigh if symmetric else np.linalg.eig
    basis = np.empty((CHECK_ITERATIONS[-1] + 1, size))
    hessenberg = np.zeros((CHECK_ITERATIONS[-1] + 1, CHECK_ITERATIONS[-1]))
    start = np.random.Generator(np.random.Philox(key=0)).standard_normal(size)
    start -= start.mean()
    basis[0] = start / np.linalg.norm(start)
    for k in range(CHECK_ITERATIONS[-1]):
        vector: Vector = basis[k]
        for rows, columns, values in cycle:
            sums = np.bincount(rows, values * vector[columns], minlength=size)
            vector = sums - sums.mean()
        for _ in range(2):  # reorthogonalize to remove rounding error
            projections = basis[: k + 1] @ vector
            vector -= projections @ basis[: k + 1]
            hessenberg[: k + 1, k] += projections
        hessenberg[k + 1, k] = norm = float(np.linalg.norm(vector))
        breakdown = norm < EXACT_TOLERANCE
        if breakdown or k + 1 in CHECK_ITERATIONS:
            eigenvalues, vectors = eigen(hessenberg[: k + 1, : k + 1])
            largest = int(np.argmax(np.abs(eigenvalues)))
            if breakdown or norm * abs(vectors[-1, largest]) < RESIDUAL_TOLERANCE:
                return float(np.abs(eigenvalues[largest]))
        basis[k + 1] = vector / norm
    return None


def second_modulus_dense(matrix: Matrix, *, symmetric: bool) -> float:
    """Return the second largest eigenvalue modulus of a dense matrix."""
    eigenvalues = np.linalg.eigvalsh(matrix) if symmetric else np.linalg.eigvals(matrix)
    return float(np.sort(np.abs(eigenvalues))[-2])
