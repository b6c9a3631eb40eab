"""``bench problems``: gradient times versus the roofline and versus PyTorch.

Each implementation first computes the gradient of the same model on the same batch, and
the table reports its relative error from the built-in gradient. The implementations are
then timed in interleaved runs of about `SLICE` seconds, all on the same batches.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.analysis.stats.medians import median, ratio_of_medians
from dsgd_bench.arrays import Array, Device, rng
from dsgd_bench.bench.cases import CASES, SAMPLES, Case
from dsgd_bench.bench.floors import Floor, copy_bandwidth, matmul_rate
from dsgd_bench.bench.gradient_options import ProblemOptions
from dsgd_bench.bench.output import (
    Row,
    command,
    fom,
    header,
    spread,
    table,
    write_json,
)
from dsgd_bench.errors import DsgdError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.step_timers import monotonic
from dsgd_bench.host import provenance
from dsgd_bench.io import printing

if TYPE_CHECKING:
    from dsgd_bench.bench.torch_forms import TorchForms

DASH = "-"
"""Placeholder for a missing value; the header above the table gives the reason."""

SLICE = 0.02
"""Duration in seconds of one timed run, after which the implementation changes."""

SETTLED = 0.05
"""Pause in seconds between multi-threaded runs. The thread pools of NumPy's BLAS and of
PyTorch keep spinning for a while after a call, and would slow each other down."""

BATCHES = 8
"""Number of distinct batches to cycle through."""

APART = {"float64": 1e-8, "float32": 1e-2, "tf32": 0.1, "bfloat16": 0.2}
"""Largest allowed relative error between PyTorch's gradient and the built-in one.
Float32 usually agrees within 1e-5, but a ReLU that rounding turns on or off causes
about 1e-3. TF32 and bfloat16 round operands to 10 and 7 bits in every layer."""

HEADER_LABELS = {"Floor": "Roofline", "apart": "Error"}
"""Printed labels of the header entries whose JSON keys differ."""


Form = Callable[[NDArray[np.intp]], float]
"""Function that computes the gradient for a batch of indices and returns the loss."""


@dataclass
class Timed:
    """Timings of one network at one batch size.

    Attributes
    ----------
    name : str
        Name of the network in `CASES`.
    batch, dimension : int
        Batch size and number of model parameters.
    floor : float
        Roofline lower bound on the gradient time on this device, in seconds.
    seconds : dict
        Seconds per gradient in each timed run, by implementation. The built-in
        implementation, ``"ours"``, is always present.
    apart : dict
        Relative error from the built-in gradient, by implementation.
    """

    name: str
    batch: int
    dimension: int
    floor: float
    seconds: dict[str, list[float]] = field(default_factory=dict)
    apart: dict[str, float] = field(default_factory=dict)


def gradients(fabric: Fabric, options: ProblemOptions) -> None:
    """Time the built-in and PyTorch gradients interleaved, and print the results.

    Raises
    ------
    ConfigError
        If the device is unavailable or does not support the precision.
    DsgdError
        If PyTorch's gradient differs from the built-in one.
    """
    device = arrays.get_device(options.device, precision=options.precision)
    floor = measured_floor(device, options)
    missing: dict[str, str] = {}
    found = [
        _measure(name, batch, device, floor, options, missing)
        for name in options.names
        for batch in options.batches or (CASES[name].batch,)
    ]
    facts = _facts(device, floor, options, missing)
    labeled = {HEADER_LABELS.get(key, key): text for key, text in facts.items()}
    lines = header(fabric, "problems: gradient time vs. roofline and PyTorch", labeled)
    printing.print_lines([*lines, *report(found, options)])
    if options.json:
        rows = [asdict(timed) for timed in found]
        write_json(options.json, command("problems", options.words), facts, rows)


def measured_floor(device: Device, options: ProblemOptions) -> Floor:
    """Measure the device's roofline for the requested element type."""
    return Floor(
        copy_bandwidth(device, threads=options.threads),
        matmul_rate(device, options.dtype, options.precision),
    )


def _measure(
    name: str,
    batch: int,
    device: Device,
    floor: Floor,
    options: ProblemOptions,
    missing: dict[str, str],
) -> Timed:
    """Verify and then time one network at one batch size."""
    case = CASES[name]
    problem = case.problem(options.dtype, device)
    random = rng.generator(0, "bench")
    start = arrays.to_host(problem.initial())
    # Perturb the initial model, whose zero biases would hide errors.
    start = start + random.normal(0.0, 0.01, start.shape).astype(start.dtype)
    x = device.put(start)
    out = np.empty_like(x)
    batches = [random.integers(SAMPLES, size=batch) for _ in range(BATCHES)]
    work = {
        "operations": case.operations(batch),
        "nbytes": case.nbytes(batch, problem),
    }
    found = Timed(name, batch, problem.dimension, floor.seconds(**work))
    forms: dict[str, Form] = {"ours": lambda some: problem.gradient(x, some, out)}
    forms["ours"](batches[0])
    g = arrays.to_host(out).copy()
    theirs = torch_forms(case, device, options, missing)
    if theirs is not None:
        theirs.take(start)
        for form in ("eager", "compiled")[: 1 + options.compiled]:
            reason = _try(theirs, form, batches[0])
            if reason:
                missing[f"{form} {name}"] = reason
                continue
            found.apart[form] = _distance(theirs.gradient(g), g)
            _check(name, form, found.apart[form], options)
            forms[form] = getattr(theirs, form)
    found.seconds = interleaved(forms, batches, options)
    return found


def torch_forms(
    case: Case, device: Device, options: ProblemOptions, missing: dict[str, str]
) -> "TorchForms | None":
    """Return the PyTorch implementation of a network, or None if it is unavailable.

    In the latter case, the reason is stored in ``missing["PyTorch"]``.
    """
    if not options.torch:
        missing["PyTorch"] = "disabled by --no-torch"
        return None
    try:
        from dsgd_bench.bench import torch_forms as module
    except (ImportError, OSError) as error:
        missing["PyTorch"] = f"cannot be loaded ({error})"
        return None
    if device.kind == "cuda" and not module.has_cuda():
        missing["PyTorch"] = "finds no GPU: built without CUDA, or for another version"
        return None
    data = case.samples(np.dtype(options.dtype))
    return module.TorchForms(case, data, device, options.precision)


def _try(theirs: "TorchForms", form: str, positions: NDArray[np.intp]) -> str:
    """Compute a first gradient; return the error message, or "" on success."""
    try:
        getattr(theirs, form)(positions)
    except Exception as error:  # noqa: BLE001 - compilers raise arbitrary exceptions
        text = " ".join(str(error).split())
        return f"{type(error).__name__}: {text[:120]}"
    return ""


def _distance(other: Array, ours: Array) -> float:
    return float(np.linalg.norm(other - ours) / np.linalg.norm(ours))


def _check(name: str, form: str, apart: float, options: ProblemOptions) -> None:
    """Raise if the gradients differ, since their times would not be comparable."""
    kind = options.precision if options.precision != "float32" else options.dtype
    if not apart <= APART[kind]:
        raise DsgdError(
            f"PyTorch's gradient of {name} ({form}) differs from the built-in gradient "
            f"by a relative error of {apart:.2g} (tolerance {APART[kind]:g}): report "
            "this as a bug in dsgd-bench"
        )


def interleaved(
    forms: dict[str, Form], batches: Sequence[NDArray[np.intp]], options: ProblemOptions
) -> dict[str, list[float]]:
    """Time `forms` interleaved in random order; return their seconds per gradient.

    Parameters
    ----------
    forms : dict
        Functions by name. Each computes one gradient and returns when it is complete.
    batches : sequence of array
        Batches to cycle through.
    options : ProblemOptions
        Numbers of timed iterations, warm-up iterations and threads.
    """
    calls = {}
    for name, form in forms.items():
        once = _stretch(form, batches, len(batches)) / len(batches)
        calls[name] = max(1, round(SLICE / once))
    seconds: dict[str, list[float]] = {name: [] for name in forms}
    names, stream = list(forms), rng.generator(0, "order")
    for number in range(options.iterations + options.warm_up):
        for k in stream.permutation(len(names)):
            name = names[k]
            if options.threads > 1:
                time.sleep(SETTLED)
            forms[name](batches[0])  # wake up its thread pool
            took = _stretch(forms[name], batches, calls[name]) / calls[name]
            if number >= options.warm_up:
                seconds[name].append(took)
    return seconds


def _stretch(form: Form, batches: Sequence[NDArray[np.intp]], calls: int) -> float:
    """Return the total time of `calls` consecutive gradients, in seconds."""
    started = monotonic()
    for call in range(calls):
        form(batches[call % len(batches)])
    return monotonic() - started


def _facts(
    device: Device, floor: Floor, options: ProblemOptions, missing: dict[str, str]
) -> dict[str, str]:
    """Return the header entries that are printed above the table."""
    kind = options.dtype
    if options.precision != "float32":
        kind += f", multiplied in {options.precision}"
    processor = provenance.describe_host().cpu
    facts = {
        "Device": f"{options.device}, {options.threads} threads, {kind}",
        "Processor": f"{device.describe().get('name', processor)}",
        "NumPy": np.__version__,
        "Iterations": f"{options.iterations} runs of about {1e3 * SLICE:g} ms "
        f"(or one gradient, if that takes longer), warm-up {options.warm_up}",
        "Floor": f"copy {floor.bandwidth / 1e9:.4g} GB/s read and written, matmul "
        f"{floor.rate / 1e9:.4g} Gflop/s; the lower bound is the larger of memory "
        "time and compute time",
        "Gradient": "gather the batch, forward, backward, read the loss",
        "apart": "relative error of PyTorch's gradient from the built-in gradient",
    }
    if "PyTorch" not in missing:
        from dsgd_bench.bench import torch_forms as module

        facts["PyTorch"] = module.described()
    return facts | {f"No {what}": why for what, why in missing.items()}


def report(found: Sequence[Timed], options: ProblemOptions) -> list[str]:
    """Return the table, the figures of merit and the command, as lines."""
    lines = table([_row(timed, options) for timed in found])
    for timed in found:
        name = f"{timed.name}_{timed.batch}"
        ours = median(timed.seconds["ours"])
        lines += [
            fom(f"gradient_{name}", 1e3 * ours, "ms"),
            fom(f"gradient_over_floor_{name}", ours / timed.floor, "1"),
        ]
        for form in ("eager", "compiled"):
            if form in timed.seconds:
                ratio = median(timed.seconds[form]) / ours
                lines.append(fom(f"torch_{form}_over_ours_{name}", ratio, "1"))
    return [*lines, command("problems", options.words)]


def _row(timed: Timed, options: ProblemOptions) -> Row:
    ours = timed.seconds["ours"]
    row = {
        "Problem": timed.name,
        "Batch": str(timed.batch),
        "Parameters": str(timed.dimension),
        "Built-in(ms)": f"{1e3 * median(ours):.4g}",
        "Roofline(ms)": f"{1e3 * timed.floor:.3g}",
        "Built-in/roofline": f"{median(ours) / timed.floor:.3g}",
    }
    for form in ("eager", "compiled"):
        theirs = timed.seconds.get(form, [])
        ratio = ratio_of_medians(theirs, ours)
        title = form.capitalize()
        row[f"{title}(ms)"] = f"{1e3 * median(theirs):.4g}" if theirs else DASH
        row[f"{title}/built-in"] = f"{ratio.value:.3f}" if ratio else DASH
        row[f"{form} low"] = f"{ratio.low:.3f}" if ratio else DASH
        row[f"{form} high"] = f"{ratio.high:.3f}" if ratio else DASH
        row[f"{form} error"] = f"{timed.apart[form]:.1e}" if theirs else DASH
    for form, times in timed.seconds.items():
        title = "Built-in" if form == "ours" else form.capitalize()
        row |= spread(title, times, options.percentiles, full=options.full)
    return row
