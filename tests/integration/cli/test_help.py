"""Completeness of the command-line help and of ``dsgd-bench list``."""

import argparse
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from typing import get_args, get_type_hints

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.cli import dispatch
from dsgd_bench.cli.commands import bench, listing
from dsgd_bench.cli.study_options import HELP_GROUPS
from dsgd_bench.config import shipped
from dsgd_bench.exchanges.codecs import CODECS
from dsgd_bench.spec.network import PRESETS
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.tools.bench import options
from dsgd_bench.tools.bench.registry import BENCHMARKS

INTERNAL = {"worker", "check-rank", "doctor-rank", "bench-rank"}


def walk(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    """Yield a parser and the parsers of all its subcommands."""
    yield parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for subparser in action.choices.values():
                yield from walk(subparser)


def benchmark_parser(name: str) -> argparse.ArgumentParser:
    """Return the parser that a benchmark builds inside ``from_argv``."""
    parsers = []

    def capture(parser: argparse.ArgumentParser, _: object) -> argparse.Namespace:
        parsers.append(parser)
        return argparse.Namespace()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(options.BenchmarkParser, "parse_args", capture)
        BENCHMARKS[name].options.from_argv([])
    return parsers[0]


@pytest.fixture(scope="module")
def parsers() -> list[argparse.ArgumentParser]:
    return [*walk(dispatch.parser()), *map(benchmark_parser, BENCHMARKS)]


def test_every_command_has_a_description_and_an_example_that_parses(parsers):
    root = dispatch.parser()
    for parser in parsers:
        assert parser.description, parser.prog
        text = parser.description if parser is parsers[0] else parser.epilog
        examples = re.findall(r"(?m)^  .*?(dsgd-bench .*)$", text or "")
        assert examples, parser.prog
        for example in examples:
            assert f"{example} ".startswith(f"{parser.prog} ")
            assert example in parser.format_help()
            words = shlex.split(example, comments=True)
            arguments = root.parse_args(words[1:])
            if arguments.handler is bench.execute:
                BENCHMARKS[arguments.name].options.from_argv(arguments.argv)


def test_every_option_has_help_that_states_its_default(parsers):
    for parser in parsers:
        for action in parser._actions:
            assert action.help, (parser.prog, action.dest)
            hidden = action.help == argparse.SUPPRESS  # the former name of a flag
            if action.option_strings and action.nargs != 0 and not hidden:
                expected = "(required)" if action.required else "(default: "
                assert expected in action.help, (parser.prog, action.dest)


def test_help_lists_each_public_command_once_and_no_internal_command():
    text = dispatch.parser().format_help()
    main, further = text.split("more commands")
    listed = re.findall(r"(?m)^  ([a-z][a-z-]*)  +\S", main)
    assert listed == ["smoke", "new", "run", "simulate", "submit", "status", "report"]
    for group in re.findall(r"(?m)^  [a-z]+  +(.*)", further):
        listed += group.split(", ")
    assert sorted(listed) == sorted(dispatch.COMMANDS.keys() - INTERNAL)
    assert text.index("examples:") < text.index(f"  {listed[0]} ")
    assert [name for name in INTERNAL if name in text] == []


def test_invalid_command_error_lists_only_public_commands(capsys):
    with pytest.raises(SystemExit):
        dispatch.main(["nonsense"])
    error = capsys.readouterr().err
    assert "argument COMMAND: invalid choice: 'nonsense' (choose from smoke, " in error
    assert [name for name in INTERNAL if name in error] == []


def test_help_imports_neither_rich_nor_the_benchmarks():
    code = "import sys, dsgd_bench.cli as cli; cli.parser(); print(*sys.modules)"
    imported = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert not {"rich", "matplotlib", "dsgd_bench.tools.bench.registry"} & set(imported)


@pytest.mark.parametrize("command", [[], ["run"], ["simulate"], ["submit"]])
def test_help_begins_its_examples_with_the_sweep(command, capsys):
    with pytest.raises(SystemExit):
        dispatch.main([*command, "--help"])
    examples = capsys.readouterr().out.partition("examples:")[2]
    assert re.match(r"\s+dsgd-bench \w+ sweep\b", examples)


@pytest.mark.parametrize("command", ["run", "simulate", "submit", "plan"])
def test_help_sets_the_options_of_the_standard_benchmark_apart(command, capsys):
    with pytest.raises(SystemExit):
        dispatch.main([command, "--help"])
    general, standard = capsys.readouterr().out.split("only for the study standard:")
    for flag in "--parameters", "--workload", "--algorithms", "--probe-forms":
        assert f"\n  {flag} " in general
    for flag in "--samples", "--tokens":
        assert f"\n  {flag} " in standard


def test_a_new_algorithm_is_sent_to_the_sweep(tmp_path, capsys):
    assert dispatch.main(["new", "algorithm", str(tmp_path / "mine.py")]) == 0
    assert "dsgd-bench simulate sweep --add " in capsys.readouterr().out


def test_bench_help_lists_every_benchmark():
    assert set(bench.SUMMARIES) == set(BENCHMARKS)


def test_list_shows_optimizers_codecs_presets_and_studies(capsys):
    assert dispatch.main(["list", "all"]) == 0
    text = capsys.readouterr().out
    optimizers = get_args(get_type_hints(OptimizerSpec)["kind"])
    for name in (*optimizers, *CODECS, *PRESETS, *shipped.studies()):
        assert re.search(rf"(?m)^  {name} +\S", text), name


def test_list_shows_each_algorithm_under_its_family(capsys):
    assert dispatch.main(["list", "algorithms"]) == 0
    families, heading = {}, ""
    for cell in re.findall(r"(?m)^  (\S+(?: \S+)*)", capsys.readouterr().out):
        if cell.endswith(":"):
            heading = cell.removesuffix(":")
        elif cell in ALGORITHMS:
            families[cell] = heading
    assert families == {
        name: listing.classify_family(a) for name, a in ALGORITHMS.items()
    }
    assert "Other" not in families.values()
    expected = {
        "powersgd": "All-reduce",
        "diloco": "Local SGD",
        "dpsgd": "Synchronous gossip",
        "ssgd": "Parameter server",
        "osgp": "Push-sum",
        "adpsgd": "Asynchronous gossip",
        "independent": "Control",
    }
    assert {name: families[name] for name in expected} == expected


def test_the_options_of_the_sweep_come_first(capsys):
    with pytest.raises(SystemExit):
        dispatch.main(["run", "--help"])
    flags = re.findall(r"(?m)^  (?:-\w, )?(--[a-z-]+)", capsys.readouterr().out)
    first = [flag for group in HELP_GROUPS.values() for flag in group]
    assert flags[: len(first) + 1] == [*first, "--help"]
    assert len(flags) == len(set(flags))
