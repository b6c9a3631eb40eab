"""The ``recommend`` command: algorithm selection for a machine and a workload."""

import argparse
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

from dsgd_bench.bench import flags, quantities
from dsgd_bench.cli.rerun import add_rerun_legacy, set_aside_legacy
from dsgd_bench.cli.verb_parts import FAILED, Verbs, add_command, add_results
from dsgd_bench.host import environment
from dsgd_bench.io import printing, user_text
from dsgd_bench.spec.network import DEFAULT
from dsgd_bench.spec.ranges import FASTEST, SLOWEST
from dsgd_bench.spec.strict import nearest

if TYPE_CHECKING:
    from dsgd_bench.config.conditions import Conditions
    from dsgd_bench.recommender.engine import Simulator
    from dsgd_bench.report import Report
    from dsgd_bench.spec.trial import Study
    from dsgd_bench.study.runner import StudyOutcome

Axes: TypeAlias = dict[str, tuple[float, ...]]
"""Axes of a winner map: each condition's name and values (empty for the defaults)."""

DESCRIPTION = """\
Predict which algorithm reaches the target loss first on a given machine and
workload, and explain why. The candidate algorithms are simulated on a proxy
problem, or on the problem of --study."""


def _factor(text: str) -> float:
    """Parse a slowdown factor."""
    return _number(text, least=1.0, most=1e6)


def _rate(text: str) -> float:
    """Parse a bandwidth in bit/s, with an optional suffix K, M or G."""
    rate = quantities.parse_bit_rate(text)
    if not SLOWEST <= rate <= FASTEST:
        raise argparse.ArgumentTypeError(
            f"{text[: flags.SHOWN]!r} is not a bit rate from {SLOWEST:g} to "
            f"{FASTEST:g}: write 10G for 10 Gbit/s"
        )
    return rate


def _number(text: str, *, least: float, most: float) -> float:
    try:
        value = float(text)
    except ValueError:
        value = least - 1
    if not least <= value <= most:
        raise argparse.ArgumentTypeError(
            f"{text[: flags.SHOWN]!r} is not a number from {least:g} to {most:g}"
        )
    return value


AXES: dict[str, Callable[[str], float]] = {
    "latency": flags.seconds,
    "rate": _rate,
    "slow": _factor,
    "ranks": flags.ranks,
    "bytes": flags.model_size,
    "gradient": flags.seconds,
}
"""Conditions that can be axes of a winner map, and the parser of each."""


def _slow(text: str) -> tuple[int, float, str]:
    """Parse "1:10" (number of stragglers, slowdown factor) or a speed file's path."""
    if user_text.exists(Path(text)):
        return 1, 1.0, text
    count, _, factor = text.partition(":")
    try:
        return flags.count(count), _factor(factor), ""
    except argparse.ArgumentTypeError:
        raise argparse.ArgumentTypeError(
            f"'{text[: flags.SHOWN]}' is neither WORKERS:FACTOR nor an existing file: "
            "write 1:10 for one worker that is ten times slower, or give a file of "
            "recorded speeds"
        ) from None


def _links(text: str) -> tuple[int, float]:
    """Parse "1:100M" (number of ranks with slow links, bandwidth of these links)."""
    count, _, rate = text.partition(":")
    try:
        return flags.count(count), _rate(rate)
    except argparse.ArgumentTypeError:
        raise argparse.ArgumentTypeError(
            f"'{text[: flags.SHOWN]}' is not RANKS:BANDWIDTH: write 1:100M "
            "for one rank with a link of 100 Mbit/s"
        ) from None


def _axes(text: str) -> Axes:
    """Parse two axes, each with optional values, such as "latency,rate=1G:10G"."""
    found: Axes = {}
    for word in re.split("[,\N{MULTIPLICATION SIGN}]", text):
        name, own, values = word.partition("=")
        if name not in AXES:
            raise argparse.ArgumentTypeError(
                f"'{name[: flags.SHOWN]}'{nearest(name, AXES)} is not a map axis: "
                f"choose two of {', '.join(AXES)}"
            )
        given = {*map(AXES[name], values.split(":"))} if own else set()
        if len(given) == 1:
            raise argparse.ArgumentTypeError(
                f"{name} has one value, but an axis needs several: write "
                f"{name}={values}:..., or only the name for default values"
            )
        found[name] = tuple(sorted(given))
    if len(found) != 2:
        raise argparse.ArgumentTypeError(
            f"'{text[: flags.SHOWN]}' does not name two axes: write latency,rate"
        )
    return found


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "recommend",
        DESCRIPTION,
        "dsgd-bench recommend --ranks 64 --profile ethernet-25 --slow 1:4",
        "dsgd-bench recommend --ranks 16 --map latency,rate",
    )
    add = verb.add_argument
    _add_cluster(verb)
    _add_slowdowns(verb)
    _add_job(verb)
    add(
        "--repeats",
        type=flags.count,
        metavar="N",
        help="number of simulations per algorithm (default: 3, or 1 per cell with "
        "--map)",
    )
    cores = len(os.sched_getaffinity(0))
    add(
        "-j",
        type=flags.count,
        default=cores,
        metavar="N",
        help="number of parallel simulations (default: number of available cores)",
    )
    add(
        "--map",
        type=_axes,
        metavar="AXIS,AXIS",
        help="vary two conditions and plot the fastest algorithm for each pair of "
        "values, such as latency,rate or slow,ranks=8:64; the axes are "
        f"{', '.join(AXES)} (default: no map)",
    )
    add_results(verb)
    add_rerun_legacy(verb)
    verb.set_defaults(verb=recommend)


def _add_cluster(verb: argparse.ArgumentParser) -> None:
    """Add the options that describe the ranks and the network."""
    add = verb.add_argument
    add(
        "--ranks",
        type=flags.ranks,
        required=True,
        metavar="N",
        help="number of ranks (required)",
    )
    add(
        "--profile",
        default=DEFAULT,
        metavar="P",
        help="network: a preset name, or a machine profile written by probe "
        f"(default: {DEFAULT})",
    )
    add(
        "--latency",
        type=flags.seconds,
        metavar="S",
        help="inter-node latency in seconds, or with a unit, such as 50us "
        "(default: from the profile)",
    )
    add(
        "--rate",
        type=_rate,
        metavar="R",
        help="inter-node bandwidth in bit/s; K, M and G are powers of 1000 "
        "(default: from the profile)",
    )


def _add_slowdowns(verb: argparse.ArgumentParser) -> None:
    """Add the options that describe slow links and stragglers."""
    add = verb.add_argument
    add(
        "--links",
        type=_links,
        default=(1, None),
        metavar="N:R",
        help="slow links: N ranks have a bandwidth of R bit/s, such as 1:100M "
        "(default: none)",
    )
    add(
        "--slow",
        type=_slow,
        default=(1, 1.0, ""),
        metavar="N:K",
        help="stragglers: N workers are K times slower, such as 1:10; or a file "
        "of recorded speeds (default: none)",
    )


def _add_job(verb: argparse.ArgumentParser) -> None:
    """Add the options that describe the training workload."""
    add = verb.add_argument
    add(
        "--model-bytes",
        type=flags.model_size,
        metavar="B",
        help="model size in bytes; K, M and G are powers of 1024 (default: 100 "
        "MB, as for ResNet-50, or the model size of --study)",
    )
    add(
        "--gradient",
        type=flags.seconds,
        default=0.3,
        metavar="S",
        help="time per gradient in seconds, or with a unit, such as 300ms "
        "(default: 0.3)",
    )
    add(
        "--study",
        default="",
        metavar="STUDY",
        help="study that provides the problem, optimizer, algorithms, budget and "
        "target (default: a proxy problem)",
    )
    add(
        "--target",
        type=float,
        metavar="LOSS",
        help="target loss (default: from --study; otherwise 0.4, or 0.6 above 128 "
        "ranks)",
    )


def recommend(arguments: argparse.Namespace) -> int:
    """Simulate the algorithms, and print which reaches the target first and why."""
    environment.limit_threads()
    from dsgd_bench.api import execution
    from dsgd_bench.recommender import engine

    asked = _conditions(arguments)

    def simulate(study: "Study") -> "StudyOutcome":
        set_aside_legacy(study, arguments)
        return execution.simulate_with_progress(study, arguments.results, arguments.j)

    if arguments.map:
        return _draw_map(asked, arguments, simulate)
    found = engine.rank_algorithms(asked, arguments.repeats or 3, simulate)
    return _print(found.failed, repr(found).split("\n"))


def _draw_map(
    asked: "Conditions", arguments: argparse.Namespace, simulate: "Simulator"
) -> int:
    """Simulate the algorithms on a grid of two conditions and plot the winners."""
    from dsgd_bench.api import execution
    from dsgd_bench.config import conditions
    from dsgd_bench.recommender import engine

    asked = conditions.on_map(asked, arguments.map)
    study = conditions.map_of(asked, arguments.map, arguments.repeats or 1)
    outcome = simulate(study)
    found = execution.results_of(outcome, study)
    engine.check_target(found)
    own = conditions.study(asked, 1).trials[0].flat()
    lines = [*filter(None, [engine.control_warning(found)])]
    lines += [engine.describe_conditions(asked), *_map(found.report, own)]
    lines += engine.input_warnings(found)
    lines += found.report.draw(outcome.folder, "winners")
    return _print(engine.failure_messages(outcome), lines)


def _print(failed: Sequence[str], lines: Iterable[str]) -> int:
    """Print the failures and the result; return the exit status."""
    for reason in failed:
        printing.print_stderr(f"dsgd-bench: {reason}")
    printing.print_lines(lines)
    return FAILED if failed else 0


def _map(found: "Report", own: Mapping[str, Any]) -> list[str]:
    """Return the winner map and the boundary nearest to the requested settings."""
    from dsgd_bench.report.tables import renderers
    from dsgd_bench.report.tables import winners as winners_table

    winners = next(map(winners_table.study_winner_map, found.studies), None)
    if winners is None:
        return ["There is no map, because too few trials have finished."]
    text = renderers.render_text(
        winners_table.build_table(winners), renderers.terminal_width()
    )
    across, down = winners.keys
    border = winners_table.describe_border(winners, (own[across], own[down]))
    return [*text.split("\n"), *winners_table.notes(winners), *border]


def _conditions(arguments: argparse.Namespace) -> "Conditions":
    """Build the machine and workload description from the arguments."""
    from dsgd_bench.config.conditions import Conditions

    slow_ranks, slow, speeds = arguments.slow
    slow_links, link_rate = arguments.links
    return Conditions(
        ranks=arguments.ranks,
        profile=arguments.profile,
        bytes=arguments.model_bytes,
        gradient=arguments.gradient,
        slow=slow,
        slow_ranks=slow_ranks,
        speeds=speeds,
        latency=arguments.latency,
        rate=arguments.rate,
        link_rate=link_rate,
        slow_links=slow_links,
        study=arguments.study,
        target=arguments.target,
    )
