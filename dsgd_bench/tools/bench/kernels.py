"""``bench kernels``: the operations of `dsgd_bench.arrays` versus the roofline.

For a memory-bound operation, the lower bound is its bytes divided by the bandwidth of a
model-sized copy, or on the host of an in-place addition if that is higher. For a matrix
product, the lower bound is its flop count divided by the flop rate of a large square
product. On the host, optimizer steps are also compared with PyTorch's fused optimizers.
References are timed interleaved with the operation.
"""

import tracemalloc
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from dsgd_bench import arrays
from dsgd_bench.analysis.stats.medians import (
    Estimate,
    estimate,
    median,
    ratio_of_medians,
)
from dsgd_bench.arrays import Device, compiled, rng
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.step_timers import monotonic
from dsgd_bench.host import provenance
from dsgd_bench.io import printing
from dsgd_bench.spec.argument_types import MIB, format_exact_size
from dsgd_bench.tools.bench.kernel_cases import (
    Kernel,
    KernelCase,
    TorchUpdate,
    add_case,
    copy_case,
    product_cases,
    vector_cases,
)
from dsgd_bench.tools.bench.options import BenchmarkOptions
from dsgd_bench.tools.bench.output import (
    OutputRow,
    fom,
    format_command,
    format_header,
    format_table,
    spread_columns,
    write_json,
)

TARGET_FRACTION = 0.85
"""Target fraction of the copy bandwidth for a model update on a GPU."""

SAMPLE_SECONDS = 2e-3
"""Duration of one timing sample, which amortizes the 10 us of a GPU synchronization."""

SLOW_NAIVE_SECONDS = 0.05
"""A naive implementation that takes longer is timed only in every third iteration."""

CACHED_BYTES = 32 * MIB
"""Up to this traffic of the reference, untimed calls precede each sample on a CPU.

Otherwise the time would depend on which vectors the previous sample left in cache."""

PRELOAD_CALLS = 5
"""Number of these calls; a last-level cache keeps data only after several passes."""

MATRIX_ORDER = {"cpu": 1024, "cuda": 4096}
"""Order of the matrices in the square product."""

DESCRIPTION = """\
Time the array operations that the algorithms and problems use, compared with
the roofline: the measured memory bandwidth and flop rate of the device. On the
CPU, optimizer steps are also compared with PyTorch's fused SGD and AdamW."""

TorchStepFactory = Callable[[TorchUpdate], Kernel]
"""Function that returns PyTorch's implementation of an optimizer step."""


@dataclass(frozen=True)
class KernelOptions(BenchmarkOptions):
    """Options of ``dsgd-bench bench kernels``."""

    sizes: tuple[int, ...] = (4 * MIB, 100 * MIB)
    iterations: int = 9
    warm_up: int = 0
    device: str = "cpu"
    precision: str = "float32"
    dtype: str = "float32"
    json: Path | None = None
    ranks: int = 1
    torch: bool = True

    @classmethod
    def from_argv(cls, argv: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = cls._make_parser(
            "kernels", DESCRIPTION, example="-m 4M --dtype float64"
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
        parser.add_no_torch()
        parser.add_json()
        return cls(**vars(parser.parse_args(argv)), argv=tuple(argv))


@dataclass(frozen=True)
class KernelTimings:
    """Timings and memory use of one operation.

    Attributes
    ----------
    size : str
        Human-readable model size; empty for matrix products.
    fused, naive, reference : list of float
        Seconds per iteration of the two implementations and of the reference (a copy,
        an addition or the square product).
    reference_amount : int
        Bytes moved by the reference, or its floating-point operations.
    memory, naive_memory : int
        Peak bytes allocated by one call of the fused and the naive implementation.
    torch : list of float
        Seconds per iteration of PyTorch's fused optimizer; empty if it was not timed.
    """

    case: KernelCase
    size: str
    fused: list[float]
    naive: list[float]
    reference: list[float]
    reference_amount: int
    memory: int
    naive_memory: int
    torch: list[float] = field(default_factory=list)

    @property
    def amount(self) -> int:
        """Flop count if the operation is compute-bound, otherwise its bytes."""
        return self.case.operations or self.case.nbytes

    @property
    def roofline_fraction(self) -> float:
        """Fraction of the roofline that the fused implementation achieves."""
        bound = median(self.reference) * self.amount / self.reference_amount
        return bound / median(self.fused)


def benchmark_kernels(fabric: Fabric, options: KernelOptions) -> None:
    """Time all operations on one device; rank 0 prints. Collective."""
    setup = {
        "Sizes": ", ".join(map(format_exact_size, options.sizes))
        + f", {options.dtype}",
        "Iterations": f"{options.iterations}, warm-up {options.warm_up}; each lasts "
        f"about {1e3 * SAMPLE_SECONDS:g} ms, or one call if that takes longer; "
        "slow naive versions run in every third",
        "Roofline": "bytes / bandwidth of a model-sized copy (on a CPU, of y += x if "
        "higher); for matrix products, flops / flop rate of the square product",
        "Target": f"update at {TARGET_FRACTION:.0%} of the copy bandwidth on a GPU",
    }
    device = arrays.get_device(options.device, precision=options.precision)
    torch_step = None
    if device.kind == "cpu":
        cpu = provenance.describe_host().cpu
        device_info = {"CPU": cpu, "Host kernels": compiled.current_path()}
        del setup["Target"]
        torch_step, note = _load_torch(options)
        device_info |= note
    else:
        from dsgd_bench.arrays import cuda

        cuda.compile_all()
        device_info = {**cuda.describe(), "Products": device.precision}
    lines = format_header(
        fabric, "kernels: operations on one device", device_info | setup
    )
    if fabric.rank == 0:
        timings = list(measure(device, options, torch_step))
        printing.print_lines([*lines, *format_results(timings, options)])
        if options.json:
            _write_samples(options.json, timings, device_info, options)


def _load_torch(
    options: KernelOptions,
) -> tuple[TorchStepFactory | None, dict[str, str]]:
    """Return the factory of PyTorch's steps, if available, and its header entry."""
    if not options.torch:
        return None, {"No PyTorch": "disabled by --no-torch"}
    try:
        from dsgd_bench.tools.bench import torch_reference
    except (ImportError, OSError) as error:
        return None, {"No PyTorch": f"cannot be loaded ({error})"}
    torch_reference.use_one_thread()
    description = (
        f"{torch_reference.describe_torch()}; torch.optim with fused=True, on the same "
        "vectors; above 1 in 'vs. PyTorch', dsgd_bench is faster"
    )
    return torch_reference.make_fused_step, {"PyTorch": description}


def measure(
    device: Device, options: KernelOptions, torch_step: TorchStepFactory | None = None
) -> Iterable[KernelTimings]:
    """Measure the operations one after another and yield their results."""
    for nbytes in options.sizes:
        reference = _choose_reference(device, nbytes, options.dtype)
        size = format_exact_size(nbytes)
        for case in vector_cases(device, nbytes, options.dtype):
            yield _measure_case(device, case, reference, size, options, torch_step)
    products = product_cases(device, options.dtype, MATRIX_ORDER[device.kind])
    square = next(iter(products))
    yield _measure_case(device, square, square, "", options)
    for case in products:
        yield _measure_case(device, case, square, "", options)


def _choose_reference(device: Device, nbytes: int, dtype: str) -> KernelCase:
    """Return the library operation with the highest bandwidth at this size."""
    copy = copy_case(device, nbytes, dtype)
    if device.kind != "cpu":
        return copy
    return min(
        (copy, add_case(nbytes, dtype)),
        key=lambda case: (
            min(_time_calls(device, case.fused, 1) for _ in range(10)) / case.nbytes
        ),
    )


def _measure_case(
    device: Device,
    case: KernelCase,
    reference: KernelCase,
    size: str,
    options: KernelOptions,
    torch_step: TorchStepFactory | None = None,
) -> KernelTimings:
    """Time all implementations and the reference, interleaved in random order."""
    kernels = [case.fused, case.naive, reference.fused]
    if torch_step and case.torch_update:
        kernels.append(torch_step(case.torch_update))
    for kernel in (case.fused, *kernels[2:]):  # lazy setup
        kernel()
    memory = [measure_temporary_bytes(device, kernel) for kernel in kernels[:2]]
    cached = device.kind == "cpu" and reference.nbytes <= CACHED_BYTES
    times = _sample(device, kernels, options, preload=cached and not case.operations)
    return KernelTimings(
        case,
        size,
        fused=times[0],
        naive=times[1],
        reference=times[2],
        reference_amount=reference.operations or reference.nbytes,
        memory=memory[0],
        naive_memory=memory[1],
        torch=times[3] if times[3:] else [],
    )


def _sample(
    device: Device, kernels: Sequence[Kernel], options: KernelOptions, *, preload: bool
) -> list[list[float]]:
    """Return the timing samples of each kernel; the second is the naive version."""
    call_seconds = [_estimate_call_seconds(device, kernel) for kernel in kernels]
    calls = [max(1, round(SAMPLE_SECONDS / seconds)) for seconds in call_seconds]
    strides = [1, 3 if call_seconds[1] > SLOW_NAIVE_SECONDS else 1, 1, 1]
    times: list[list[float]] = [[] for _ in kernels]
    order = rng.generator(0, "order")
    for iteration in range(-options.warm_up, options.iterations):
        for k in order.permutation(len(kernels)):
            if iteration % strides[k] == 0:
                if preload and k != 1:  # naive versions allocate new memory anyway
                    _time_calls(device, kernels[k], PRELOAD_CALLS)
                seconds = _time_calls(device, kernels[k], calls[k])
                if iteration >= 0:
                    times[k].append(seconds)
    return times


def _time_calls(device: Device, kernel: Kernel, calls: int) -> float:
    """Return the mean time in seconds of `calls` consecutive calls."""
    device.finish()
    started = monotonic()
    for _ in range(calls):
        kernel()
    device.finish()
    return (monotonic() - started) / calls


def _estimate_call_seconds(device: Device, kernel: Kernel) -> float:
    """Return the duration of one call; a short call is measured twice."""
    call_seconds = _time_calls(device, kernel, 1)
    if call_seconds < SAMPLE_SECONDS:
        call_seconds = min(call_seconds, _time_calls(device, kernel, 1))
    return call_seconds


def measure_temporary_bytes(device: Device, kernel: Kernel) -> int:
    """Return the peak bytes that one call of `kernel` allocates on the device."""
    if device.kind == "cuda":
        from dsgd_bench.arrays import cuda

        with cuda.AllocationTracker() as allocations:
            kernel()
        return int(allocations.peak)
    tracemalloc.start()
    kernel()
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return peak


def format_results(
    timings: Sequence[KernelTimings], options: KernelOptions
) -> list[str]:
    """Return the tables, the figures of merit and the command, as lines."""
    vectors = [timing for timing in timings if not timing.case.operations]
    products = [timing for timing in timings if timing.case.operations]
    lines = []
    for group in (vectors, products):
        if group:
            rows = [_format_row(timing, options) for timing in group]
            if any(timing.torch for timing in group):
                for row, timing in zip(rows, group, strict=True):
                    row.update(_torch_columns(timing))
            lines += format_table(rows)
    for timing in timings:
        name = "_".join(timing.case.name.replace(",", " ").replace("-", " ").split())
        if timing.size:
            name += f"_{timing.size}"
        lines.append(fom(f"kernel_share_{name}", 100 * timing.roofline_fraction, "%"))
        if timing.torch:
            speedup = median(timing.torch) / median(timing.fused)
            lines.append(fom(f"torch_over_kernel_{name}", speedup, "1"))
    return [*lines, format_command("kernels", options.argv)]


def _format_ratio(ratio: Estimate) -> str:
    return f"{ratio.value:.2f} [{ratio.low:.2f}, {ratio.high:.2f}]"


def _torch_columns(timing: KernelTimings) -> OutputRow:
    """Return PyTorch's time and its ratio to the kernel's time, or dashes."""
    speedup = ratio_of_medians(timing.torch, timing.fused)
    if speedup is None:
        return {"PyTorch(us)": "-", "vs. PyTorch": "-"}
    return {
        "PyTorch(us)": _format_microseconds(median(timing.torch)),
        "vs. PyTorch": _format_ratio(speedup),
    }


def _format_microseconds(seconds: float) -> str:
    """Format a time with at least four significant digits and no exponent."""
    return f"{1e6 * seconds:.4g}" if seconds < 1e-3 else f"{1e6 * seconds:.0f}"


def _format_row(timing: KernelTimings, options: KernelOptions) -> OutputRow:
    product = bool(timing.case.operations)
    time, speedup = estimate(timing.fused), ratio_of_medians(timing.naive, timing.fused)
    row = {"Product": timing.case.name} if product else {"Kernel": timing.case.name}
    if not product:
        row["Size"] = timing.size
    if time is not None:
        row |= {
            "Time(us)": _format_microseconds(time.value),
            "Low": _format_microseconds(time.low),
            "High": _format_microseconds(time.high),
        }
    rate = 1e-9 * timing.amount / median(timing.fused)
    row["GFLOP/s" if product else "GB/s"] = f"{rate:.4g}"
    row["Roofline(%)"] = f"{100 * timing.roofline_fraction:.1f}"
    row["Naive(us)"] = _format_microseconds(median(timing.naive))
    if speedup is not None:
        row["Speedup"] = _format_ratio(speedup)
    row |= {"Temp(KiB)": f"{timing.memory / 1024:.0f}"}
    row |= {"Naive temp(KiB)": f"{timing.naive_memory / 1024:.0f}"}
    return row | spread_columns(
        "Time", timing.fused, options.percentiles, full=options.full
    )


def _write_samples(
    path: Path,
    timings: Sequence[KernelTimings],
    device_info: dict[str, str],
    options: KernelOptions,
) -> None:
    """Write all samples, rather than only the medians, as JSON."""
    rows: list[dict[str, Any]] = [
        {
            "kernel": timing.case.name,
            "size": timing.size,
            "bytes": timing.case.nbytes,
            "operations": timing.case.operations,
            "seconds": timing.fused,
            "naive_seconds": timing.naive,
            "torch_seconds": timing.torch,
            "floor_seconds": timing.reference,
            "floor_amount": timing.reference_amount,
            "share": timing.roofline_fraction,
            "temporary_bytes": timing.memory,
            "naive_temporary_bytes": timing.naive_memory,
        }
        for timing in timings
    ]
    write_json(path, format_command("kernels", options.argv), device_info, rows)
