"""The ``simulate`` command: discrete-event simulation of a study in virtual time."""

import argparse
import json
from typing import TYPE_CHECKING

from dsgd_bench.bench import flags
from dsgd_bench.cli.output_options import Output, add_output_options
from dsgd_bench.cli.repeating import add_until_told, repeated
from dsgd_bench.cli.rerun import add_rerun_legacy, set_aside_legacy
from dsgd_bench.cli.verb_parts import (
    Verbs,
    add_mllog,
    add_results,
    add_study,
    conclude,
)
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.spec.network import DEFAULT

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import Study
    from dsgd_bench.study.runner import StudyOutcome


def _ranks(text: str) -> list[int]:
    """Parse a comma-separated list of rank counts, such as "128,1024,10000"."""
    return flags.rank_counts(text)


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = verbs.add_parser(
        "simulate",
        help="run a study in virtual time, thousands of ranks in this process",
    )
    add_study(verb)
    add_results(verb)
    verb.add_argument(
        "--profile",
        metavar="P",
        help="network of a study without [network]: a preset's name or a machine "
        f"profile that probe has written (default: {DEFAULT})",
    )
    verb.add_argument(
        "--ranks",
        type=_ranks,
        metavar="N,N,...",
        help="simulate these numbers of ranks instead of the study's",
    )
    verb.add_argument(
        "--compute-from",
        metavar="TRACE",
        help=f"draw gradient times from those in this {TRACE} of a real run",
    )
    verb.add_argument(
        "--seed",
        metavar="S",
        help="seed of the schedule: another one is another interleaving",
    )
    on_cpu = "transfers take time from gradients, as the profile has measured"
    verb.add_argument("--on-cpu", action="store_true", help=on_cpu)
    at_once = "simulate so many trials at once (default: 1)"
    verb.add_argument("-j", type=flags.count, default=1, metavar="N", help=at_once)
    verb.add_argument(
        "--dry-run", action="store_true", help="print the plan; simulate nothing"
    )
    add_until_told(verb)
    add_rerun_legacy(verb)
    add_output_options(verb)
    add_mllog(verb)
    verb.set_defaults(verb=simulate)


def simulate(arguments: argparse.Namespace) -> int:
    """Simulate the unfinished trials of a study and print the report."""
    environment.limit_threads()
    from dsgd_bench.cli.display import study_display
    from dsgd_bench.cli.plan_table import print_plan
    from dsgd_bench.study import plan, simulation, unhashed_results

    study = _read(arguments)
    costs = plan.costs(study)  # also rejects invalid trials
    if arguments.dry_run:
        print_plan(study)
        return 0
    plan.check_memory(costs, arguments.j)
    study = unhashed_results.adopt(study, arguments.results)

    def run_all(study: "Study") -> "StudyOutcome":
        set_aside_legacy(study, arguments)
        with study_display(study) as display:
            return simulation.simulate_study(
                study, arguments.results, display, arguments.j
            )

    outcome, study = repeated(study, run_all, arguments.until_told)
    output = Output.choose(arguments)
    return conclude(outcome, study, mllog=arguments.mllog, output=output)


def _read(arguments: argparse.Namespace) -> "Study":
    """Read the study and apply the command-line overrides."""
    from dsgd_bench.config import networks
    from dsgd_bench.errors import ConfigError
    from dsgd_bench.study import asked

    try:
        seed = None if arguments.seed is None else flags.seed(arguments.seed)
    except argparse.ArgumentTypeError as error:
        raise ConfigError(f"--seed: {error}") from None
    changes = list(arguments.set)
    if arguments.ranks:
        changes.append(f"study.ranks={arguments.ranks}")
    if arguments.compute_from:
        changes.append(_resampled(arguments.compute_from))
    study = asked.read_study(arguments.study, changes)
    if arguments.profile is None and not networks.has_network(study):
        printing.line(f"no network is given: every trial is simulated over {DEFAULT}")
    study = networks.simulated(study, arguments.profile, seed)
    return networks.on_cpu(study, arguments.profile) if arguments.on_cpu else study


def _resampled(path: str) -> str:
    """Return the study override that resamples gradient times from a trace."""
    values = {"mode": "resampled", "trace": path, "distribution": "constant"}
    words = [f"{key}={json.dumps(value)}" for key, value in values.items()]
    return f"compute={{{', '.join([*words, 'seconds=0.0', 'variation=0.0'])}}}"
