"""``bench kernels``: the operations of `dsgd_bench.arrays` versus the roofline.

For a memory-bound operation, the lower bound is its bytes divided by the bandwidth of a
model-sized copy, which is timed interleaved with it. For a matrix product, the lower
bound is its flop count divided by the flop rate of a large square product.
"""

import tracemalloc
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from dsgd_bench import arrays
from dsgd_bench.analysis.stats.medians import estimate, median, ratio_of_medians
from dsgd_bench.arrays import Device, rng
from dsgd_bench.bench.flags import MIB, Options, Parser, short
from dsgd_bench.bench.kernel_cases import (
    Case,
    Form,
    copy_case,
    product_cases,
    vector_cases,
)
from dsgd_bench.bench.output import (
    Row,
    command,
    fom,
    header,
    spread,
    table,
    write_json,
)
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.step_timers import monotonic
from dsgd_bench.host import provenance
from dsgd_bench.io import printing

SHARE_AIM = 0.85
"""Target fraction of the copy bandwidth for a model update on a GPU."""

SAMPLE_SECONDS = 2e-3
"""Duration of one timing sample, which amortizes the 10 us of a GPU synchronization."""

SIDES = {"cpu": 1024, "cuda": 4096}
"""Order of the matrices in the square product."""

DESCRIPTION = """\
Time the array operations that the algorithms and problems use, compared with
the roofline: the measured memory bandwidth and flop rate of the device."""


@dataclass(frozen=True)
class KernelOptions(Options):
    """Options of ``dsgd-bench bench kernels``.

    Attributes
    ----------
    sizes : tuple of int
        Model sizes in bytes.
    device, precision : str
        See `dsgd_bench.arrays.get_device`.
    dtype : str
        ``"float32"`` or ``"float64"``.
    json : Path or None
        Output file for all samples, with provenance.
    ranks, iterations, warm_up, percentiles, full, words
        See `flags.Options`.
    """

    sizes: tuple[int, ...] = (4 * MIB, 100 * MIB)
    iterations: int = 20
    warm_up: int = 2
    device: str = "cpu"
    precision: str = "float32"
    dtype: str = "float32"
    json: Path | None = None
    ranks: int = 1

    @classmethod
    def from_argv(cls, words: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = Parser(
            "kernels",
            DESCRIPTION,
            example="-m 4M --dtype float64",
            iterations=cls.iterations,
            warm_up=cls.warm_up,
        )
        add = parser.add_argument
        parser.add_sizes(cls.sizes)
        add(
            "--device",
            choices=("cpu", "cuda"),
            default=cls.device,
            help="device to compute on (default: %(default)s)",
        )
        add(
            "--precision",
            choices=("float32", "tf32", "bfloat16"),
            default=cls.precision,
            help="precision of float32 matrix products on a GPU (default: %(default)s)",
        )
        add(
            "--dtype",
            choices=("float32", "float64"),
            default=cls.dtype,
            help="element type (default: %(default)s)",
        )
        parser.add_json()
        return cls(**vars(parser.parse_args(words)), words=tuple(words))


@dataclass(frozen=True)
class Found:
    """Timings and memory use of one operation.

    Attributes
    ----------
    case : Case
        The operation.
    size : str
        Human-readable model size; empty for matrix products.
    fused, naive, floor : list of float
        Seconds per iteration of the two implementations and of the reference (a copy or
        the square product).
    floor_amount : int
        Bytes moved by the reference, or its floating-point operations.
    memory, naive_memory : int
        Peak bytes allocated by one call of the fused and the naive implementation.
    """

    case: Case
    size: str
    fused: list[float]
    naive: list[float]
    floor: list[float]
    floor_amount: int
    memory: int
    naive_memory: int

    @property
    def amount(self) -> int:
        """Flop count if the operation is compute-bound, otherwise its bytes."""
        return self.case.operations or self.case.nbytes

    @property
    def share(self) -> float:
        """Fraction of the roofline that the fused implementation achieves."""
        bound = median(self.floor) * self.amount / self.floor_amount
        return bound / median(self.fused)


def kernels(fabric: Fabric, options: KernelOptions) -> None:
    """Time all operations on one device; rank 0 prints. Collective."""
    facts = {
        "Sizes": ", ".join(map(short, options.sizes)) + f", {options.dtype}",
        "Iterations": f"{options.iterations}, warm-up {options.warm_up}; each lasts "
        f"about {1e3 * SAMPLE_SECONDS:g} ms, or one call if that takes longer",
        "Roofline": "bytes / bandwidth of a model-sized copy; for matrix products, "
        "flops / flop rate of the square product",
        "Target": f"update at {SHARE_AIM:.0%} of the copy bandwidth on a GPU",
    }
    device = arrays.get_device(options.device, precision=options.precision)
    about = _about(device)
    lines = header(fabric, "kernels: operations on one device", about | facts)
    if fabric.rank == 0:
        found = list(measure(device, options))
        printing.print_lines([*lines, *report(found, options)])
        if options.json:
            _write(options.json, found, about, options)


def _about(device: Device) -> dict[str, str]:
    if device.kind == "cpu":
        return {"CPU": provenance.describe_host().cpu}
    from dsgd_bench.arrays import cuda

    cuda.compile_all()
    return {**cuda.describe(), "Products": device.precision}


def measure(device: Device, options: KernelOptions) -> Iterable[Found]:
    """Measure the operations one after another and yield their results."""
    for nbytes in options.sizes:
        floor = copy_case(device, nbytes, options.dtype)
        for case in vector_cases(device, nbytes, options.dtype):
            yield _compare(device, case, floor, short(nbytes), options)
    products = product_cases(device, options.dtype, SIDES[device.kind])
    square = next(iter(products))
    yield _compare(device, square, square, "", options)
    for case in products:
        yield _compare(device, case, square, "", options)


def _compare(
    device: Device, case: Case, floor: Case, size: str, options: KernelOptions
) -> Found:
    """Time both implementations and the reference, interleaved in random order."""
    forms = (case.fused, case.naive, floor.fused)
    calls = [_calls(device, form) for form in forms]
    memory = [temporaries(device, form) for form in forms[:2]]
    times: list[list[float]] = [[], [], []]
    order = rng.generator(0, "order")
    for _ in range(options.iterations + options.warm_up):
        for k in order.permutation(len(forms)):
            times[k].append(_sample(device, forms[k], calls[k]))
    kept = [series[options.warm_up :] for series in times]
    return Found(
        case,
        size,
        fused=kept[0],
        naive=kept[1],
        floor=kept[2],
        floor_amount=floor.operations or floor.nbytes,
        memory=memory[0],
        naive_memory=memory[1],
    )


def _sample(device: Device, form: Form, calls: int) -> float:
    """Return the mean time in seconds of `calls` consecutive calls."""
    device.finish()
    started = monotonic()
    for _ in range(calls):
        form()
    device.finish()
    return (monotonic() - started) / calls


def _calls(device: Device, form: Form) -> int:
    """Return the number of calls per sample, after a warm-up call for lazy setup."""
    _sample(device, form, 1)
    once = min(_sample(device, form, 1), _sample(device, form, 1))
    return max(1, round(SAMPLE_SECONDS / once))


def temporaries(device: Device, form: Form) -> int:
    """Return the peak bytes that one call of `form` allocates on the device."""
    if device.kind == "cuda":
        from dsgd_bench.arrays import cuda

        with cuda.AllocationTracker() as made:
            form()
        return int(made.peak)
    tracemalloc.start()
    form()
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return peak


def report(found: Sequence[Found], options: KernelOptions) -> list[str]:
    """Return the tables, the figures of merit and the command, as lines."""
    vectors = [one for one in found if not one.case.operations]
    products = [one for one in found if one.case.operations]
    lines = []
    for some in (vectors, products):
        if some:
            lines += table([_row(one, options) for one in some])
    for one in found:
        name = "_".join([_slug(one.case.name), *([one.size] if one.size else [])])
        lines.append(fom(f"kernel_share_{name}", 100 * one.share, "%"))
    return [*lines, command("kernels", options.words)]


def _slug(name: str) -> str:
    return "_".join(name.replace(",", " ").replace("-", " ").split())


def _row(one: Found, options: KernelOptions) -> Row:
    product = bool(one.case.operations)
    time, faster = estimate(one.fused), ratio_of_medians(one.naive, one.fused)
    row = {"Product": one.case.name} if product else {"Kernel": one.case.name}
    if not product:
        row["Size"] = one.size
    if time is not None:
        row |= {
            "Time(us)": f"{1e6 * time.value:.4g}",
            "Low": f"{1e6 * time.low:.4g}",
            "High": f"{1e6 * time.high:.4g}",
        }
    rate = 1e-9 * one.amount / median(one.fused)
    row["GFLOP/s" if product else "GB/s"] = f"{rate:.4g}"
    row["Roofline(%)"] = f"{100 * one.share:.1f}"
    row["Naive(us)"] = f"{1e6 * median(one.naive):.4g}"
    if faster is not None:
        row["Speedup"] = f"{faster.value:.2f} [{faster.low:.2f}, {faster.high:.2f}]"
    row |= {"Temp(KiB)": f"{one.memory / 1024:.0f}"}
    row |= {"Naive temp(KiB)": f"{one.naive_memory / 1024:.0f}"}
    return row | spread("Time", one.fused, options.percentiles, full=options.full)


def _write(
    path: Path, found: Sequence[Found], about: dict[str, str], options: KernelOptions
) -> None:
    """Write all samples, rather than only the medians, as JSON."""
    rows: list[dict[str, Any]] = [
        {
            "kernel": one.case.name,
            "size": one.size,
            "bytes": one.case.nbytes,
            "operations": one.case.operations,
            "seconds": one.fused,
            "naive_seconds": one.naive,
            "floor_seconds": one.floor,
            "floor_amount": one.floor_amount,
            "share": one.share,
            "temporary_bytes": one.memory,
            "naive_temporary_bytes": one.naive_memory,
        }
        for one in found
    ]
    write_json(path, command("kernels", options.words), about, rows)
