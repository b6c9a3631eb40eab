"""Launchers for the CUDA kernels in `SOURCE_FILES`.

This module does not import CuPy. The caller passes in the compiled functions, so tests
can substitute the same kernels compiled for the host.
"""

import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dsgd_bench.arrays.vectors import AdamRule, Array, GossipRule, SgdRule

if TYPE_CHECKING:  # CPU ranks import this module too
    from dsgd_bench.arrays.gpu_platforms import GpuPlatform
    from dsgd_bench.arrays.local_rule import LocalRule

Bytes: TypeAlias = NDArray[np.uint8]

KernelLauncher: TypeAlias = Callable[
    [tuple[int, ...], tuple[int, ...], tuple[Any, ...]], None
]
"""A kernel, called with grid, block and arguments like `cupy.RawKernel`."""

C_TYPES = {"f": "float", "d": "double"}
"""C type name for the NumPy type character of each supported dtype."""

WORD_TYPES = {
    16: "uint4",
    8: "unsigned long long",
    4: "unsigned int",
    1: "unsigned char",
}
"""C type name for each word size, in bytes, that the gather kernel can copy."""

TYPED_KERNELS = (
    "axpy",
    "average",
    "average_both",
    "descend",
    "update",
    "summed_update",
    "adam",
    "debias",
    "gossip_step",
    "accumulate",
    "checksum",
    "compensate",
    "compensate_adaptively",
    "scatter",
    "local_step",
    "global_and_local_step",
    "add_bias",
    "bias_relu",
    "bias_backward",
    "bias_relu_backward",
    "cross_entropy",
    "write_bfloat16",
    "read_bfloat16",
    "add_bfloat16",
    "write_half",
    "read_half",
    "add_half",
    "extract_rounded",
    "replace_rounded",
    "average_rounded",
    "write_signs",
    "read_signs",
    "add_signs",
    "write_int4",
    "read_int4",
    "add_int4",
    "count_digits",
    "count_largest",
    "write_largest",
    "read_largest",
    "add_largest",
)
"""Kernel templates that are instantiated for each of `C_TYPES`."""

BLOCK_THREADS = 256
PACK_BYTES = 16
"""Threads per block, and bytes per vectorized load or store."""

TEAM_THREADS = 32
"""Threads that share a row, whatever the GPU's warp size; see `kernels.cu`."""

MAX_THREADS = 1024
MAX_BLOCKS = 1 << 20
MAX_BLOCKS_Y = 65_535
"""Launch limits. `MAX_BLOCKS` is a chosen cap; grid-stride loops cover the rest."""

ROWS_PER_THREAD = 16
"""Rows per thread above which a column sum is split among several blocks."""

MAX_REDUCTION_BLOCKS = 256
"""Maximum number of blocks that share a reduction."""

SINGLE_BLOCK_ROWS = 256
"""Largest number of rows, counted per 32 classes, for which a single block computes
both the losses and their mean. Up to this size, a second launch would be slower."""

RADIX_BITS = 8
"""Bits per pass of the radix selection that implements top-k."""

MAX_HISTOGRAM_BLOCKS = 1024
"""Maximum number of histogram blocks, which all add to the same 256 counters."""

SOURCE_FILES = tuple(
    Path(__file__).with_name(name)
    for name in (
        "kernels.cu",
        "codecs.cu",
        "one_step_delay.cu",
        "gossip_step.cu",
        "summed_update.cu",
    )
)
"""CUDA source files, concatenated in this order for compilation."""


def compiler_options(platform: "GpuPlatform") -> tuple[str, ...]:
    """Return the options. Without FMA contraction, kernels round as NumPy does."""
    return "-std=c++17", platform.no_contraction_option


def name_expressions() -> Iterator[str]:
    """Yield the C++ name expression of each kernel instantiation."""
    for name in TYPED_KERNELS:
        yield from (f"{name}<{c_type}>" for c_type in C_TYPES.values())
    yield from (f"gather<{word}>" for word in WORD_TYPES.values())
    yield from ("to_bfloat16", "mean_loss", "write_scale", "choose_digit")


class Kernels:
    """Kernel launchers. The callers document the operations in full.

    Launches are asynchronous and arguments are not validated. Arrays must be contiguous
    and have matching sizes and dtypes.

    Parameters
    ----------
    lookup : callable
        Returns the compiled kernel for a C++ name expression.
    empty : callable
        ``empty(size, dtype)`` returns a new vector.
    """

    def __init__(
        self,
        lookup: Callable[[str], KernelLauncher],
        empty: Callable[[int, DTypeLike], NDArray[Any]],
    ) -> None:
        self._lookup, self._empty = lookup, empty
        self._by_expression: dict[str, KernelLauncher] = {}
        self._by_type: dict[tuple[str, str], KernelLauncher] = {}
        self._local = threading.local()  # each thread has its own stream

    def compile_all(self) -> None:
        """Compile all kernels now, so that compilation is not timed."""
        for expression in name_expressions():
            self._kernel(expression)

    def _kernel(self, expression: str) -> KernelLauncher:
        if expression not in self._by_expression:
            self._by_expression[expression] = self._lookup(expression)
        return self._by_expression[expression]

    def _kernel_for(self, name: str, x: Array) -> KernelLauncher:
        """Return the kernel instantiated for the dtype of `x`."""
        key = name, x.dtype.char
        kernel = self._by_type.get(key)
        if kernel is None:
            kernel = self._by_type[key] = self._kernel(f"{name}<{C_TYPES[key[1]]}>")
        return kernel

    def _launch_elementwise(self, name: str, x: Array, *arguments: Any) -> None:
        """Launch an elementwise kernel with one thread per `PACK_BYTES` of `x`."""
        n = x.size
        if n:
            blocks = min(-(-x.nbytes // (BLOCK_THREADS * PACK_BYTES)), MAX_BLOCKS)
            self._kernel_for(name, x)((blocks,), (BLOCK_THREADS,), (n, *arguments))

    def scratch(self, name: str, size: int, dtype: DTypeLike) -> NDArray[Any]:
        """Return a thread-local scratch buffer, reallocated only if it is too small.

        Outgrown buffers are kept alive, because CUDA graphs may still use them.
        """
        buffers = self._local.__dict__.setdefault("kept", {})
        outgrown = self._local.__dict__.setdefault("outgrown", [])
        if name not in buffers or buffers[name].size < size:
            outgrown.append(buffers.get(name))
            buffers[name] = self._empty(size, dtype)
        return buffers[name]  # type: ignore[no-any-return]

    # --- vectors

    def axpy(self, a: float, x: Array, y: Array) -> None:
        """Compute ``y <- y + a x``; see `arrays.axpy`."""
        self._launch_elementwise("axpy", y, float(a), x, y)

    def average(self, x: Array, y: Array) -> None:
        """Compute ``y <- (x + y) / 2``; see `arrays.average`."""
        self._launch_elementwise("average", y, x, y)

    def average_both(self, x: Array, y: Array) -> None:
        """Compute ``x, y <- (x + y) / 2``; see `updates.average_both`."""
        self._launch_elementwise("average_both", x, x, y)

    def descend(self, x: Array, g: Array, lr: float, decay: float) -> None:
        """Compute ``x <- x - lr (g + decay x)``; see `updates.descend`."""
        self._launch_elementwise("descend", x, float(lr), float(decay), x, g)

    def update(self, x: Array, g: Array, u: Array, rule: SgdRule) -> None:
        """Apply a momentum SGD step to `x`; see `updates.update`."""
        self._launch_elementwise("update", x, *_rule_arguments(rule), x, g, u)

    def summed_update(
        self, vectors: tuple[Any, ...], rule: SgdRule, keeps_total: bool
    ) -> None:
        """Update a replica and its unsent sum; see `summed_update.summed_update`."""
        x, _, u, _, arrived = vectors
        flags = map(int, (u is not None, keeps_total, arrived is not None))
        arrays = (x if vector is None else vector for vector in vectors)
        scalars = *_rule_arguments(rule), *flags
        self._launch_elementwise("summed_update", x, *scalars, *arrays)

    def adam(self, x: Array, g: Array, m: Array, v: Array, rule: AdamRule) -> None:
        """Apply an Adam step to `x`; see `updates.adam`."""
        self._launch_elementwise("adam", x, *map(float, rule), x, g, m, v)

    def debias(self, x: Array, w: Array, z: Array) -> None:
        """Compute ``z <- x / w``; see `updates.debias`."""
        self._launch_elementwise("debias", z, x, w, z)

    def gossip_step(
        self,
        vectors: tuple[Array, Array, Array],
        u: Array | None,
        arrived: Array | None,
        rule: GossipRule,
    ) -> None:
        """Update, add, de-bias and split; see `gossip_step.gossip_step`."""
        x, optional = vectors[0], (u, arrived)
        scalars = *_rule_arguments(rule.sgd), float(rule.weight), float(rule.kept)
        flags = (int(each is not None) for each in optional)
        pointers = (x if each is None else each for each in optional)
        self._launch_elementwise(
            "gossip_step", x, *scalars, *flags, *vectors, *pointers
        )

    def accumulate(self, a: float, x: Array, y: Array) -> None:
        """Compute ``y <- y + a x`` atomically; see `updates.accumulate`."""
        self._launch_elementwise("accumulate", y, float(a), x, y)

    def checksum(self, x: Array, start: int, sums: NDArray[np.uint64]) -> None:
        """Hash `x`, a vector's part from `start`, and add to `BLOCK_THREADS` `sums`.

        Their total does not depend on how the vector is split. Zeros add nothing.
        """
        if x.size:
            blocks = -(-x.size // (BLOCK_THREADS * ROWS_PER_THREAD))
            grid, arguments = (
                min(blocks, MAX_HISTOGRAM_BLOCKS),
                (x.size, start, x, sums),
            )
            self._kernel_for("checksum", x)((grid,), (BLOCK_THREADS,), arguments)

    def compensate(self, g: Array, x: Array, x_old: Array, strength: float) -> None:
        """Apply delay compensation to a stale gradient; see `updates.compensate`."""
        self._launch_elementwise("compensate", g, float(strength), g, x, x_old)

    def compensate_adaptively(
        self,
        g: Array,
        x: Array,
        x_old: Array,
        mean_square: Array,
        coefficients: tuple[float, float, float],
    ) -> None:
        """Apply adaptive delay compensation; see `updates.compensate_adaptively`."""
        scalars = map(float, coefficients)
        self._launch_elementwise(
            "compensate_adaptively", g, *scalars, g, x, x_old, mean_square
        )

    def local_step(
        self, y: Array, g: Array, x: Array, x_old: Array, rule: "LocalRule"
    ) -> None:
        """Compute OD-SGD's local model; see `one_step_delay.local_step`."""
        scalars = map(float, rule.coefficients(y))
        self._launch_elementwise("local_step", y, *scalars, y, g, x, x_old)

    def global_and_local_step(
        self,
        y: Array,
        g: Array,
        global_vectors: tuple[Array, Array, Array],
        rules: "tuple[SgdRule, LocalRule]",
    ) -> None:
        """Update both models; see `one_step_delay.global_and_local_step`."""
        scalars = map(float, (*rules[0], *rules[1].coefficients(y)))
        self._launch_elementwise(
            "global_and_local_step", y, *scalars, y, g, *global_vectors
        )

    def to_bfloat16(self, x: Array, out: NDArray[np.uint16]) -> None:
        """Round float32 to bfloat16, stored as uint16."""
        n = x.size
        if n:
            blocks = min(-(-n // BLOCK_THREADS), MAX_BLOCKS)
            self._kernel("to_bfloat16")((blocks,), (BLOCK_THREADS,), (n, x, out))

    # --- codecs; `encoded` uses the wire formats defined in `arrays.codecs`

    def write_bfloat16(self, x: Array, encoded: Bytes) -> None:
        """Encode each element as bfloat16, the upper 16 bits of a float32."""
        self._launch_elementwise("write_bfloat16", x, x, encoded)

    def read_bfloat16(self, encoded: Bytes, out: Array) -> None:
        """Decode the output of `write_bfloat16`."""
        self._launch_elementwise("read_bfloat16", out, encoded, out)

    def add_bfloat16(self, encoded: Bytes, weight: float, out: Array) -> None:
        """Add `weight` times the decoded output of `write_bfloat16` to `out`."""
        self._launch_elementwise("add_bfloat16", out, encoded, float(weight), out)

    def write_half(self, x: Array, encoded: Bytes) -> None:
        """Encode each element in IEEE half precision."""
        self._launch_elementwise("write_half", x, x, encoded)

    def read_half(self, encoded: Bytes, out: Array) -> None:
        """Decode the output of `write_half`."""
        self._launch_elementwise("read_half", out, encoded, out)

    def add_half(self, encoded: Bytes, weight: float, out: Array) -> None:
        """Add `weight` times the decoded output of `write_half` to `out`."""
        self._launch_elementwise("add_half", out, encoded, float(weight), out)

    def extract_rounded(
        self, name: str, x: Array, encoded: Bytes, share: float, copies: float
    ) -> None:
        """Move a rounded share out of `x`; see `SixteenBitFormat.extract`."""
        arguments = int(name == "float16"), x, encoded, float(share), float(copies)
        self._launch_elementwise("extract_rounded", x, *arguments)

    def replace_rounded(self, name: str, x: Array, encoded: Bytes) -> None:
        """Compute ``x <- x - Q(x) + p``; see `SixteenBitFormat.replace_rounded`."""
        arguments = int(name == "float16"), x, encoded
        self._launch_elementwise("replace_rounded", x, *arguments)

    def average_rounded(
        self, name: str, own: Bytes, remote: Bytes, remainder: Array
    ) -> None:
        """Average two encoded vectors; see `SixteenBitFormat.average_pair`."""
        arguments = int(name == "float16"), remainder, own, remote
        self._launch_elementwise("average_rounded", remainder, *arguments)

    def write_signs(self, x: Array, encoded: Bytes) -> None:
        """Encode the mean absolute value and the sign of each element."""
        parts = min(-(-x.size // (8 * BLOCK_THREADS)), MAX_REDUCTION_BLOCKS)
        abs_sums = self.scratch("sizes", MAX_REDUCTION_BLOCKS, np.float64)
        if parts:
            kernel = self._kernel_for("write_signs", x)
            kernel((1, parts), (BLOCK_THREADS,), (x.size, x, encoded, abs_sums))
        self._kernel("write_scale")((1,), (1,), (x.size, parts, abs_sums, encoded))

    def read_signs(self, encoded: Bytes, out: Array) -> None:
        """Decode the output of `write_signs`."""
        self._launch_elementwise("read_signs", out, encoded, out)

    def add_signs(self, encoded: Bytes, weight: float, out: Array) -> None:
        """Add `weight` times the decoded output of `write_signs` to `out`."""
        self._launch_elementwise("add_signs", out, encoded, float(weight), out)

    def write_int4(self, x: Array, encoded: Bytes) -> None:
        """Encode each element as a 4-bit multiple of its group's scale."""
        self._launch_elementwise("write_int4", x, x, encoded)

    def read_int4(self, encoded: Bytes, out: Array) -> None:
        """Decode the output of `write_int4`."""
        self._launch_elementwise("read_int4", out, encoded, out)

    def add_int4(self, encoded: Bytes, weight: float, out: Array) -> None:
        """Add `weight` times the decoded output of `write_int4` to `out`."""
        self._launch_elementwise("add_int4", out, encoded, float(weight), out)

    def write_largest(
        self, x: Array, encoded: Bytes, count: int, workspace: Bytes | None = None
    ) -> None:
        """Encode the top `count` elements by magnitude: indices, then values."""
        del workspace  # only the host needs one
        if not count:
            return
        search = self.scratch("search", 2 + (1 << RADIX_BITS), np.uint64)
        search.fill(0)
        blocks = min(-(-x.size // BLOCK_THREADS), MAX_HISTOGRAM_BLOCKS)
        for shift in reversed(range(0, 8 * x.itemsize, RADIX_BITS)):
            arguments = (x.size, shift, x, search)
            self._kernel_for("count_digits", x)((blocks,), (BLOCK_THREADS,), arguments)
            self._kernel("choose_digit")(
                (1,), (1 << RADIX_BITS,), (count, shift, search)
            )
        grid = (1, min(-(-x.size // BLOCK_THREADS), MAX_REDUCTION_BLOCKS))
        tallies = self.scratch("tallies", MAX_REDUCTION_BLOCKS, np.int64)
        self._kernel_for("count_largest", x)(
            grid, (BLOCK_THREADS,), (x.size, x, search, tallies)
        )
        write_arguments = (x.size, count, x, search, tallies, encoded)
        self._kernel_for("write_largest", x)(grid, (BLOCK_THREADS,), write_arguments)

    def read_largest(self, encoded: Bytes, out: Array, count: int) -> None:
        """Decode the output of `write_largest`, and zero all other elements."""
        out.fill(0.0)
        if count:
            blocks = min(-(-count // BLOCK_THREADS), MAX_BLOCKS)
            self._kernel_for("read_largest", out)(
                (blocks,), (BLOCK_THREADS,), (count, encoded, out)
            )

    def add_largest(
        self, encoded: Bytes, weight: float, out: Array, count: int
    ) -> None:
        """Add `weight` times the decoded output of `write_largest` to `out`."""
        if count:
            blocks = min(-(-count // BLOCK_THREADS), MAX_BLOCKS)
            self._kernel_for("add_largest", out)(
                (blocks,), (BLOCK_THREADS,), (count, encoded, float(weight), out)
            )

    # --- layers

    def gather(
        self, rows: NDArray[Any], indices: NDArray[np.int64], out: NDArray[Any]
    ) -> None:
        """Compute ``out <- rows[indices]``; see `layers.gather`."""
        batch, samples = len(indices), len(rows)
        nbytes = out.nbytes // batch if batch else 0
        if not nbytes:
            return
        word_bytes = next(
            word_bytes for word_bytes in WORD_TYPES if nbytes % word_bytes == 0
        )
        word_bytes = min(word_bytes, _alignment(rows), _alignment(out))
        width = nbytes // word_bytes
        grid = (
            min(-(-batch * TEAM_THREADS // BLOCK_THREADS), MAX_BLOCKS),
            min(-(-width // (4 * TEAM_THREADS)), MAX_BLOCKS_Y),
        )
        arguments = (batch, width, samples, rows, indices, out)
        self._kernel(f"gather<{WORD_TYPES[word_bytes]}>")(
            grid, (BLOCK_THREADS,), arguments
        )

    def scatter(self, values: Array, indices: NDArray[np.int64], out: Array) -> None:
        """Compute ``out[indices] <- values``; see `selection.scatter`."""
        self._launch_elementwise("scatter", values, values, indices, out)

    def add_bias(self, h: Array, b: Array) -> None:
        """Add `b` to every row; see `layers.add_bias`."""
        self._launch_elementwise("add_bias", h, b.size, h, b)

    def bias_relu(self, h: Array, b: Array) -> None:
        """Add `b` to every row and apply ReLU; see `layers.bias_relu`."""
        self._launch_elementwise("bias_relu", h, b.size, h, b)

    def bias_backward(self, grad_out: Array, db: Array) -> None:
        """Sum `grad_out` over its rows into `db`; see `layers.bias_backward`."""
        self._launch_row_sum("bias_backward", grad_out, db, grad_out)

    def bias_relu_backward(self, grad_out: Array, h: Array, db: Array) -> None:
        """Apply the ReLU mask and sum the rows; see `layers.bias_relu_backward`."""
        self._launch_row_sum("bias_relu_backward", grad_out, db, grad_out, h)

    def _launch_row_sum(
        self, name: str, grad_out: Array, db: Array, *arguments: Array
    ) -> None:
        """Launch a sum over rows, as a two-stage reduction if there are many rows."""
        columns = db.size
        if not columns:
            return
        rows = grad_out.size // columns
        lanes = min(TEAM_THREADS, 1 << (columns - 1).bit_length())
        tiles = -(-columns // lanes)
        rows_per_block = BLOCK_THREADS // lanes * ROWS_PER_THREAD
        parts = max(1, min(rows // rows_per_block, MAX_REDUCTION_BLOCKS // tiles))
        out = db
        if parts > 1:
            out = self.scratch(f"sums {db.dtype.char}", parts * columns, db.dtype)
        sizes = (rows, columns, lanes)
        self._kernel_for(name, db)(
            (tiles, parts), (BLOCK_THREADS,), (*sizes, *arguments, out)
        )
        if parts > 1:
            sizes = (parts, columns, lanes)
            final = self._kernel_for("bias_backward", db)
            final((tiles,), (BLOCK_THREADS,), (*sizes, out, db))

    def cross_entropy(
        self, scores: Array, labels: NDArray[np.int64], loss: NDArray[np.float64]
    ) -> None:
        """Compute the loss and its gradient in place; see `layers.cross_entropy`."""
        batch, classes = scores.shape
        kernel = self._kernel_for("cross_entropy", scores)
        arguments = (batch, classes, scores, labels, loss)
        if batch * -(-classes // TEAM_THREADS) <= SINGLE_BLOCK_ROWS:
            threads = min(max(batch, 1) * TEAM_THREADS, MAX_THREADS)
            kernel((1,), (threads,), arguments)
            return
        blocks = min(-(-batch * TEAM_THREADS // BLOCK_THREADS), MAX_BLOCKS)
        kernel((max(blocks, 2),), (BLOCK_THREADS,), arguments)
        self._kernel("mean_loss")((1,), (MAX_THREADS,), (batch, loss))


def _rule_arguments(rule: SgdRule) -> tuple[float, float, float, int, float]:
    lr, momentum, decay, nesterov, scale = rule
    return float(lr), float(momentum), float(decay), int(nesterov), float(scale)


def address(x: Any) -> int:
    """Return the address of the first element of a host or GPU array."""
    return int(x.ctypes.data if isinstance(x, np.ndarray) else x.data.ptr)


def _alignment(x: NDArray[Any]) -> int:
    """Return the largest of `WORD_TYPES` that divides the address of `x`."""
    pointer = address(x)
    return next(word_bytes for word_bytes in WORD_TYPES if pointer % word_bytes == 0)
