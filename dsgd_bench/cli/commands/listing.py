"""The ``list`` command: algorithms and the other components of a study."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.cli.console import create_console, create_table
from dsgd_bench.config import shipped
from dsgd_bench.config.validation.checks import EFFECTIVE_KEYS
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.codecs import CODECS
from dsgd_bench.graphs import EXAMPLES, GRAPHS, make, usage
from dsgd_bench.plugins.registry import Registry
from dsgd_bench.problems import PROBLEMS, settings
from dsgd_bench.slowdowns import KINDS
from dsgd_bench.spec.network import DEFAULT_PRESET, PRESET_SOURCES, PRESETS
from dsgd_bench.spec.schema import keys_of
from dsgd_bench.spec.trial import OptimizerSpec, SlowdownSpec

if TYPE_CHECKING:
    from rich.console import Console
    from rich.table import Table

DESCRIPTION = """\
List the shipped studies and the components of a study. Without a topic, show
the studies to start with and the names of all components. With a topic, show
its entries with their descriptions and settings."""

TOPICS = (
    "studies",
    "experiments",
    "algorithms",
    "optimizers",
    "codecs",
    "problems",
    "graphs",
    "slowdowns",
    "networks",
)
"""Topics in the order in which ``list all`` prints them."""

PLUGIN_REGISTRIES: dict[str, Registry[Any]] = {
    "algorithms": ALGORITHMS,
    "problems": PROBLEMS,
    "graphs": GRAPHS,
    "slowdowns": KINDS,
}
"""Registries of the topics that installed plug-ins can extend."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "list",
        DESCRIPTION,
        "dsgd-bench list",
        "dsgd-bench list studies",
        "dsgd-bench list algorithms",
    )
    command.add_argument(
        "topic",
        nargs="?",
        choices=(*TOPICS, "all"),
        metavar="TOPIC",
        help=f"{', '.join(TOPICS)} or all (default: an overview)",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Print the overview, or the entries of the requested topic."""
    if arguments.topic is None:
        print_overview()
    else:
        print_components(TOPICS if arguments.topic == "all" else [arguments.topic])
    return 0


LISTED_RANKS = (4, 8, 16)
"""Rank counts at which graph properties are listed."""

OPTIMIZER_DESCRIPTIONS = {
    "sgd": "SGD with optional momentum.",
    "adam": "Adam; weight decay is an L2 penalty.",
    "adamw": "Adam with decoupled weight decay.",
}
"""Description of each ``optimizer.kind``."""


def print_overview() -> None:
    """Print the studies to start with, and the names that each topic has."""
    console = create_console()
    groups = shipped.grouped_studies()
    console.print(_study_table({shipped.FIRST_STUDIES: groups[shipped.FIRST_STUDIES]}))
    console.print("Run a study by its name: dsgd-bench run sweep")
    experiments = len(groups.pop(shipped.OTHER_STUDIES))
    names: dict[str, Iterable[str]] = {
        "studies": [f"{sum(map(len, groups.values()))} studies, including those above"],
        "experiments": [f"{experiments} more, behind the results in the manual"],
        "optimizers": OPTIMIZER_DESCRIPTIONS,
        "codecs": CODECS,
        "networks": PRESETS,
        **PLUGIN_REGISTRIES,
    }
    table = create_table("topic", "entries")
    for topic in TOPICS:
        table.add_row(topic, ", ".join(names[topic]))
    console.print(table)
    _print_plugins(console, TOPICS)
    console.print("For the details, name a topic: dsgd-bench list studies")


def print_components(topics: Sequence[str] = TOPICS) -> None:
    """Print the tables of the topics, and then their installed plug-ins."""
    groups = shipped.grouped_studies()
    experiments = {shipped.OTHER_STUDIES: groups.pop(shipped.OTHER_STUDIES)}
    parts: dict[str, list[Callable[[], Table | str]]] = {
        "studies": [partial(_study_table, groups)],
        "experiments": [partial(_study_table, experiments)],
        "algorithms": [_algorithm_table],
        "optimizers": [_optimizer_table],
        "codecs": [_codec_table],
        "problems": [_problem_table],
        "graphs": [_graph_table, _graph_note],
        "slowdowns": [_slowdown_table],
        "networks": [_network_preset_table, _preset_source_table],
    }
    console = create_console()
    for topic in topics:
        for create_part in parts[topic]:
            console.print(create_part())
    _print_plugins(console, topics)


def _print_plugins(console: Console, topics: Sequence[str]) -> None:
    from rich.text import Text

    for topic in filter(PLUGIN_REGISTRIES.__contains__, topics):
        kind = topic.removesuffix("s")
        for name, location in PLUGIN_REGISTRIES[topic].installed().items():
            console.print(Text(f"{kind} {name}: installed, {location}"))


def _summary(component: object) -> str:
    """Return the first line of a docstring, without its pointer for developers."""
    first_line = (component.__doc__ or "").partition("\n")[0]
    return re.sub(r"; see `.*", ".", first_line)


def classify_family(algorithm: Algorithm) -> str:
    """Return an algorithm's family, derived from its declared traits and traffic."""
    traits, all_reduces = algorithm.traits, algorithm.traffic == "all-reduce"
    rules = {
        "Control": algorithm.control,
        "Parameter server": "center" in traits or algorithm.staleness == "versions",
        "Push-sum": "push-sum" in traits,
        "All-reduce": all_reduces and "identical" in traits,
        "Local SGD": all_reduces,
        "Synchronous gossip": algorithm.synchronous,
        "Asynchronous gossip": "asynchronous" in traits,
    }
    return next((name for name, applies in rules.items() if applies), "Other")


def _algorithm_table() -> Table:
    """Return a table of the algorithms, with one section per family."""
    from rich.text import Text

    families: dict[str, dict[str, Algorithm]] = {}
    for name, entry in ALGORITHMS.items():
        families.setdefault(classify_family(entry), {})[name] = entry
    table = create_table("algorithm", "description", "settings", "traits")
    for heading, members in families.items():
        table.add_row(f"{heading}:", style="bold")
        for name, entry in members.items():
            settings_text = ", ".join(f"{k}={v[1]}" for k, v in entry.settings.items())
            description = Text(f"{entry.summary}\n{entry.paper}")
            table.add_row(
                name, description, settings_text, ", ".join(sorted(entry.traits))
            )
        table.add_section()
    return table


def _optimizer_table() -> Table:
    table = create_table("optimizer", "description", "settings")
    defaults = keys_of(OptimizerSpec)
    _, keys_by_kind = EFFECTIVE_KEYS["optimizer"]
    for name, keys in keys_by_kind.items():
        # The schedule is a table of its own and does not fit in a cell.
        settings_text = (
            f"{key}={defaults[key][1]}" for key in keys if key != "schedule"
        )
        table.add_row(name, OPTIMIZER_DESCRIPTIONS[name], ", ".join(settings_text))
    table.add_row(
        "torch.optim.NAME",
        "A PyTorch optimizer, such as Muon.",
        f"lr={defaults['lr'][1]}, clip={defaults['clip'][1]}, options",
    )
    return table


def _codec_table() -> Table:
    table = create_table("codec", "description")
    for name, codec in CODECS.items():
        table.add_row(name, _summary(codec))
    return table


def _network_preset_table() -> Table:
    """Return a table of the simulator's presets and their inter-node links."""
    headings = ("ranks per node", "bandwidth", "latency", "overhead per message")
    table = create_table("network preset", *headings)
    for name, network in PRESETS.items():
        link = network.inter_node
        rails = f"{network.rails} x " if network.rails > 1 else ""
        table.add_row(
            f"{name} (default)" if name == DEFAULT_PRESET else name,
            str(network.ranks_per_node),
            f"{rails}{link.bandwidth / 1e9:g} Gbit/s",
            f"{link.latency * 1e6:g} us",
            f"{link.overhead * 1e6:g} us",
        )
    return table


def _preset_source_table() -> Table:
    table = create_table("GPU preset", "machine and sources")
    for name, source in PRESET_SOURCES.items():
        table.add_row(name, source.machine)
        table.add_row("", f"measured: {source.measured}")
        table.add_row("", f"assumed: {source.assumed}")
    return table


def _study_table(groups: Mapping[str, Mapping[str, Path]]) -> Table:
    """Return a table of shipped studies, with one section per group."""
    table = create_table("shipped study", "description")
    for heading, studies in groups.items():
        table.add_row("", f"{heading}:", style="bold")
        for name, path in studies.items():
            table.add_row(name, _study_summary(path))
        table.add_section()
    return table


def _study_summary(path: Path) -> str:
    """Return the first sentence of the comment at the top of a study file."""
    lines = path.read_text(encoding="utf-8").splitlines()
    comment = takewhile(lambda line: line.startswith("# "), lines)
    paragraph = " ".join(line.removeprefix("# ") for line in comment)
    return re.split(r"(?<=\.) (?=[A-Z0-9])", paragraph, maxsplit=1)[0]


def _problem_table() -> Table:
    table = create_table("problem", "description", "settings")
    for name, kind in PROBLEMS.items():
        settings_text = ", ".join(f"{k}={v[1]}" for k, v in settings(name).items())
        table.add_row(name, _summary(kind), settings_text)
    return table


def _graph_table() -> Table:
    from rich.text import Text

    rank_counts = ", ".join(map(str, LISTED_RANKS))
    headings = (
        "graph",
        "description",
        f"spectral gap\nat {rank_counts}",
        f"messages per step\nat {rank_counts}",
    )
    table = create_table()
    for heading in headings:
        table.add_column(Text(heading))
    for name, builder in GRAPHS.items():
        table.add_row(usage(name), _summary(builder), *_format_graph_properties(name))
    return table


def _graph_note() -> str:
    random_graphs = " and ".join(name for name in EXAMPLES if ":" in name)
    return (
        f"Each message is one model. Random graphs are shown for {random_graphs}. "
        "A dash marks an unsupported rank count."
    )


def _slowdown_table() -> Table:
    """Return a table of the ``[slowdown]`` kinds and their settings."""
    table = create_table("slowdown", "description", "settings")
    defaults = keys_of(SlowdownSpec)
    for name, kind in KINDS.items():
        settings_text = ", ".join(f"{key}={defaults[key][1]}" for key in kind.settings)
        table.add_row(name, _summary(kind), settings_text)
    return table


def _format_graph_properties(base: str) -> tuple[str, str]:
    """Return spectral gaps and messages per step at `LISTED_RANKS`."""
    names = [name for name in EXAMPLES if name.partition(":")[0] == base]
    gaps, messages = [], []
    for ranks in LISTED_RANKS if names else ():
        try:
            graph = make(names[0], ranks)
        except ConfigError:
            gaps.append("-")
            messages.append("-")
        else:
            gaps.append(f"{graph.spectral_gap():.3f}")
            messages.append(f"{graph.messages_per_step():.3g}")
    return ", ".join(gaps) or "-", ", ".join(messages) or "-"
