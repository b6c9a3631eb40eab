"""The ``bundle`` and ``verify`` commands: packaging and checking published results."""

import argparse
import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath

from dsgd_bench.cli.arguments import Subparsers, add_command, check_output_file
from dsgd_bench.errors import TraceError
from dsgd_bench.io import printing

DESCRIPTION = """\
Pack results, their report, a description and checksums into one .tar.gz file
for sharing. Recipients can check it with verify."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the ``bundle`` subcommand to the parser."""
    command = add_command(
        subparsers,
        "bundle",
        DESCRIPTION,
        "dsgd-bench bundle results/smoke --out smoke.tar.gz",
    )
    command.add_argument(
        "results", type=Path, nargs="+", help="results folders, such as results/smoke"
    )
    command.add_argument(
        "--out",
        type=Path,
        metavar="FILE",
        help="output file (default: the name of the first folder, plus .tar.gz)",
    )
    command.add_argument(
        "--include-names",
        action="store_true",
        help="include the text arguments of your code, paths, and the names of hosts, "
        "users, accounts, partitions and modules",
    )
    command.add_argument(
        "--include-source",
        action="store_true",
        help="include the source code of your plug-ins and their modules, which "
        "repeating their trials needs",
    )
    command.add_argument(
        "--include-errors",
        action="store_true",
        help="include the error messages of failed trials, which may contain secrets",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Write a bundle and print its contents."""
    out = arguments.out or Path(f"{arguments.results[0].resolve().name}.tar.gz")
    check_output_file("--out", out, create_parent=True)
    from dsgd_bench.tools.bundles import bundle as bundles
    from dsgd_bench.tools.bundles.publishing import PublishingPolicy

    policy = PublishingPolicy(
        names=arguments.include_names,
        errors=arguments.include_errors,
        source=arguments.include_source,
    )
    written = bundles.create_bundle(arguments.results, out, policy)
    studies = written.report.studies
    runs = sum(len(study.states) for study in studies)
    size = out.stat().st_size / 1e6
    names = ", ".join(study.name for study in studies)
    printing.print_line(f"bundle: {out}, {size:.1f} MB, {runs} trials of {names}")
    if written.kept:
        printing.print_line(
            f"the earlier {out} has other traces, and is now {written.kept}"
        )
    _warn_about_missing_trials(arguments.results)
    printing.print_lines(_format_members(written.members))
    printing.print_lines(policy.describe())
    printing.print_line(f"dsgd-bench verify {shlex.quote(str(out))}")
    return 0


def _warn_about_missing_trials(folders: Sequence[Path]) -> None:
    """Name the requested trials that have not started, which the bundle lacks."""
    from dsgd_bench.analysis.selection.folder import read_missing
    from dsgd_bench.trace import pending, trials

    studies = {trial.path.parent for folder in folders for trial in trials.find(folder)}
    for study in sorted(studies):
        with suppress(TraceError):
            if missing := read_missing(study) | pending.read_awaited_sizes(study):
                printing.print_stderr(
                    f"dsgd-bench: warning: {study} is incomplete, and so is its "
                    f"bundle: {pending.describe(missing)}"
                )


def _format_members(members: Mapping[str, int]) -> Iterator[str]:
    """Yield one line per file, grouping per-trial files and figures."""
    from dsgd_bench.spec.source_store import STORE_FOLDER

    sizes = defaultdict(list)
    for name, size in members.items():
        path = PurePosixPath(name)
        if path.parts[0] == "results" and path.parent.name == STORE_FOLDER:
            path = path.with_name("*")
        elif path.parts[0] == "results":
            path = path.parent.with_name("*") / path.name
        elif path.parent.name == "figures":
            path = path.with_name(f"*{path.suffix}")
        sizes[path].append(size)
    for path, group in sizes.items():
        yield f"  {len(group):5} {sum(group) / 1e3:10.1f} kB  {path}"
