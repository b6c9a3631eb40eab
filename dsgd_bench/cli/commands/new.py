"""The ``new`` command: templates for plug-ins, workloads, studies and machines."""

import argparse
import inspect
import shlex
from collections.abc import Callable, Iterable
from pathlib import Path

from dsgd_bench import config
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.cli.arguments import Subparsers, add_command, check_output_file
from dsgd_bench.config import shipped
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files, printing, user_text
from dsgd_bench.spec.schema import did_you_mean

DESCRIPTION = """\
Write a template for an algorithm, a problem, a PyTorch workload, a study or a
machine file. Existing files are never overwritten."""

DEFAULT_MACHINE = "slurm-cpu"

TEMPLATE_HELP = {
    "algorithm": (
        "Write a commented algorithm template, or a copy of a built-in algorithm.",
        "dsgd-bench new algorithm mine.py",
    ),
    "problem": (
        "Write a commented template for a training problem: data and a model.",
        "dsgd-bench new problem my_problem.py",
    ),
    "workload": (
        "Write a commented template for a PyTorch model with its datasets and loss.",
        "dsgd-bench new workload my_workload.py",
    ),
    "study": (
        "Copy a study file, along with the plug-in files that it uses.",
        "dsgd-bench new study mine.toml --from sweep",
    ),
    "machine": (
        "Copy a machine file, which describes how to launch ranks and submit jobs.",
        "dsgd-bench new machine cluster.toml --from slurm-gpu",
    ),
}
"""Description and example of each subcommand."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "new",
        DESCRIPTION,
        "dsgd-bench new study mine.toml",
        "dsgd-bench new algorithm mine.py",
    )
    kinds = command.add_subparsers(
        required=True, metavar="KIND", help="kind of template"
    )
    template = _add_template_command(
        kinds, "algorithm", "write a plug-in algorithm", write_algorithm
    )
    _add_source_option(template, "my_sgd", ALGORITHMS)
    _add_template_command(kinds, "problem", "write a plug-in problem", write_problem)
    _add_template_command(kinds, "workload", "write a PyTorch workload", write_workload)
    template = _add_template_command(kinds, "study", "write a study file", write_study)
    _add_source_option(template, "smoke", [*shipped.studies(), "a file"])
    template = _add_template_command(
        kinds, "machine", "write a machine file", write_machine
    )
    _add_source_option(template, DEFAULT_MACHINE, [*shipped.machines(), "a file"])


def _add_template_command(
    subparsers: Subparsers,
    name: str,
    summary: str,
    write: Callable[[argparse.Namespace], int],
) -> argparse.ArgumentParser:
    command = add_command(subparsers, name, *TEMPLATE_HELP[name], help=summary)
    command.add_argument(
        "file",
        type=Path,
        nargs="?",
        help="file or folder to write to (default: the template's name, in the "
        "current folder)",
    )
    command.set_defaults(handler=write)
    return command


def _add_source_option(
    command: argparse.ArgumentParser, default: str, names: Iterable[str]
) -> None:
    command.add_argument(
        "--from",
        dest="source",
        default=default,
        metavar="NAME",
        help=f"template to copy: {', '.join(names)} (default: {default})",
    )


def write_algorithm(arguments: argparse.Namespace) -> int:
    """Write the commented algorithm template, or a copy of a built-in algorithm."""
    name, source = arguments.source, shipped.PLUGIN_TEMPLATES / "my_sgd.py"
    if name in ALGORITHMS:
        steps = ALGORITHMS[name].steps
        name, source = steps.__name__, Path(inspect.getfile(steps))
    elif name != source.stem:
        raise ConfigError(
            f"unknown algorithm {name[:80]!r}{did_you_mean(name, ALGORITHMS)}: "
            "see dsgd-bench list algorithms"
        )
    file = _copy_template(source, arguments.file)
    _print_next_step(file, "check", f"{file}:{name}")
    _print_benchmark_step("simulate", "sweep", "--add", f"{file}:{name}")
    return 0


def write_problem(arguments: argparse.Namespace) -> int:
    """Write the commented problem template."""
    file = _copy_template(shipped.PLUGIN_TEMPLATES / "my_problem.py", arguments.file)
    printing.print_line(
        f"wrote {file}; edit it, then use it in a study with problem.kind = "
        f'"{file}:MyProblem"'
    )
    return 0


def write_workload(arguments: argparse.Namespace) -> int:
    """Write the commented PyTorch workload template."""
    file = _copy_template(shipped.PLUGIN_TEMPLATES / "my_workload.py", arguments.file)
    workload = "--workload", f"{file}:make"
    _print_next_step(file, "run", "sweep", *workload)
    standard = shlex.join(["dsgd-bench", "run", "standard", *workload])
    printing.print_line(f"to predict a run that is too long to sweep: {standard}")
    return 0


def write_study(arguments: argparse.Namespace) -> int:
    """Copy a study, along with the plug-in files in its folder that it refers to."""
    source = shipped.study_file(arguments.source)
    trials = config.read_study(source).trials
    plugin_files = {
        Path(code.place) for trial in trials for code in trial.sources.values()
    }
    file = _copy_template(source, arguments.file, plugin_files)
    if shipped.is_shipped_study(source):
        text = files.read_bytes(file).replace(b"\nprobe = false", b"\nprobe = true")
        files.write_bytes(file, text)
    _print_next_step(file, "plan", str(file))
    return 0


def write_machine(arguments: argparse.Namespace) -> int:
    """Write a copy of a machine file."""
    source = shipped.machine_file(arguments.source)
    file = _copy_template(source, arguments.file, is_machine=True)
    _print_next_step(file, "doctor", "--machine", str(file))
    if arguments.source == DEFAULT_MACHINE:
        machine = "--machine", str(file), "--nodes", "2,4"
        _print_benchmark_step("submit", "sweep", *machine, "--dry-run")
        printing.print_line(
            "if your nodes have GPUs, set gpus_per_node and ranks_per_node to their "
            "number: otherwise the jobs request none"
        )
    return 0


def _print_next_step(file: Path, *argv: str) -> None:
    command = shlex.join(["dsgd-bench", *argv])
    printing.print_line(f"wrote {file}; edit it, then run: {command}")


def _print_benchmark_step(*argv: str) -> None:
    command = shlex.join(["dsgd-bench", *argv])
    printing.print_line(f"to benchmark it: {command}")


def _copy_template(
    source: Path,
    target: Path | None,
    companions: Iterable[Path] = (),
    *,
    is_machine: bool = False,
) -> Path:
    """Copy `source` to `target` and return the path of the copy.

    If `target` is a folder, or None for the working directory, the copy keeps the name
    of the source. A target without a suffix gets the suffix of the source. Files in
    `companions` that are in or below the source's folder are copied to the same
    relative paths next to the target, unless they already exist.

    Raises
    ------
    ConfigError
        If the target exists, cannot be written, or has a different suffix than the
        source.
    """
    target, source_folder = target or Path(), source.resolve().parent
    if user_text.exists(target) and target.is_dir():
        target /= source.name
    elif not target.suffix:
        target = target.with_suffix(source.suffix)
    elif source.suffix not in {"", target.suffix}:
        raise ConfigError(
            f"cannot copy {source.name} to {target}: the file name must end in "
            f"{source.suffix}"
        )
    if user_text.exists(target):
        raise ConfigError(f"{target} already exists: choose another file name")
    check_output_file("the file", target)
    for path in companions:
        if path.is_relative_to(source_folder):
            destination = target.parent / path.relative_to(source_folder)
            destination.parent.mkdir(parents=True, exist_ok=True)
            if not destination.exists():
                files.write_bytes(destination, files.read_bytes(path))
    content = files.read_bytes(source)
    if is_machine:
        from dsgd_bench.study import results_folder

        results_folder.protect(target, source, is_folder=False)
    files.write_bytes(target, content)
    return target
