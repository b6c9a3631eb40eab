"""Registry of the benchmarks that ``dsgd-bench bench NAME`` runs."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from dsgd_bench.tools.bench.averaging import AverageOptions, benchmark_averaging
from dsgd_bench.tools.bench.codecs import CodecOptions, benchmark_codecs
from dsgd_bench.tools.bench.exchange import ExchangeOptions, benchmark_exchanges
from dsgd_bench.tools.bench.gradients import ProblemOptions, benchmark_gradients
from dsgd_bench.tools.bench.kernels import KernelOptions, benchmark_kernels
from dsgd_bench.tools.bench.links import LinkOptions, benchmark_links
from dsgd_bench.tools.bench.loop import LoopOptions, benchmark_loop
from dsgd_bench.tools.bench.recording import RecordingOptions, benchmark_recording
from dsgd_bench.tools.bench.simulator import SimulatorOptions, benchmark_simulator
from dsgd_bench.tools.bench.startup import StartupOptions, benchmark_startup
from dsgd_bench.tools.bench.steps import StepOptions, benchmark_steps
from dsgd_bench.tools.bench.transports import TransportOptions, benchmark_transports
from dsgd_bench.tools.bench.tuning import TuningOptions, benchmark_tuning


@dataclass(frozen=True)
class Benchmark:
    """One benchmark: its options class and the function that every rank runs.

    Attributes
    ----------
    options : type
        Class with a method ``from_argv(argv)``, whose result gives the number of
        ``ranks`` and optionally the ``threads`` per rank. If ``ranks`` is 0, the
        benchmark launches its own ranks.
    run : callable
        Collective function ``run(fabric, options)``; rank 0 prints. If ``ranks`` is 0,
        it is called as ``run(None, options)`` in the command's own process.
    """

    options: type[Any]
    run: Callable[[Any, Any], None]


BENCHMARKS = {
    "average": Benchmark(AverageOptions, benchmark_averaging),
    "codecs": Benchmark(CodecOptions, benchmark_codecs),
    "exchange": Benchmark(ExchangeOptions, benchmark_exchanges),
    "kernels": Benchmark(KernelOptions, benchmark_kernels),
    "links": Benchmark(LinkOptions, benchmark_links),
    "loop": Benchmark(LoopOptions, benchmark_loop),
    "recording": Benchmark(RecordingOptions, benchmark_recording),
    "problems": Benchmark(ProblemOptions, benchmark_gradients),
    "simulator": Benchmark(SimulatorOptions, benchmark_simulator),
    "startup": Benchmark(StartupOptions, benchmark_startup),
    "steps": Benchmark(StepOptions, benchmark_steps),
    "transports": Benchmark(TransportOptions, benchmark_transports),
    "tuning": Benchmark(TuningOptions, benchmark_tuning),
}
