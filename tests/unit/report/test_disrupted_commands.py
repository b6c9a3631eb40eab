"""Random sequences of commands that are interrupted, rejected or overtaken."""

import json
import random
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import combinations
from pathlib import Path
from unittest import mock

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.cli import dispatch, study_outcome
from dsgd_bench.config import networks
from dsgd_bench.config.identity import trial_id
from dsgd_bench.report import read_report
from dsgd_bench.study import simulation
from dsgd_bench.study.submission.status import read_status
from dsgd_bench.trace import command_record, pending

STUDY = """\
study = { ranks = 3, budget = { steps = 8 }, reference_ranks = 2 }
problem = { kind = "quadratic", dimension = 6 }
optimizer = { lr = 0.1 }
compute = { mode = "emulated", seconds = 0.002 }
measure = { target = { loss = 1.7 }, snapshots = 4 }
slowdown = { kind = "constant", ranks = [0], factor = [1, 20] }
algorithm = { kind = "allreduce" }
exclude = [{ when = { slowdown.factor = 20 }, keep_largest = true, reason = "long" }]
"""

FOLDER = Path("results/tiny")
KINDS = ("allreduce", "adpsgd", "sgp")
OPEN_SIMULATOR = simulation.open_simulator

PROBED_STUDY = STUDY.replace("0.002 }", "0.002, parameters = 100_000 }")
PROBED_STUDY += "forms = { accumulation = [1, 2], probe = true }\n"

SEQUENCES = [
    pytest.param(0, STUDY, id="plain-0"),
    pytest.param(1, STUDY, id="plain-1"),
    pytest.param(2, PROBED_STUDY, id="probed-2"),
]


@pytest.fixture(autouse=True)
def study_file(tmp_path, monkeypatch, no_figures):
    monkeypatch.chdir(tmp_path)
    Path("tiny.toml").write_text(STUDY)


@dataclass(frozen=True)
class Command:
    """A command on one size; another gradient time stands for other settings."""

    ranks: int = 3
    seconds: float = 0.002
    kinds: tuple[str, ...] = KINDS

    @property
    def changes(self):
        return [
            f"study.ranks={self.ranks}",
            f"compute.seconds={self.seconds}",
            f"algorithm.kind={','.join(self.kinds)}",
        ]

    @cached_property
    def study(self):
        study = db.read_study("tiny.toml", self.changes)
        return networks.with_simulated_network(study)

    @property
    def ids(self):
        return set(map(trial_id, self.study.trials))

    def run(self, *options, simulate=None):
        """Run it; `simulate` gets the simulator, and the arguments of each batch."""

        @contextmanager
        def open_simulator(*arguments):
            with OPEN_SIMULATOR(*arguments) as simulator:
                yield partial(simulate, simulator) if simulate else simulator

        words = ["simulate", "tiny.toml", "-j1", *(f"--set={x}" for x in self.changes)]
        with mock.patch.object(simulation, "open_simulator", open_simulator):
            return dispatch.main([*words, *options])

    def interrupt(self, is_reached):
        """Press Ctrl-C once the trials for which `is_reached` holds have finished."""

        def simulate(simulator, study, *arguments):
            if study.parent:  # a batch of probes
                return simulator(study, *arguments)
            if reached := tuple(filter(is_reached, study.trials)):
                simulator(structs.replace(study, trials=reached), *arguments)
            raise KeyboardInterrupt

        with suppress(KeyboardInterrupt):
            self.run(simulate=simulate)

    def overlap(self, later, *options):
        """Let a later command start and end during the first round of this one."""
        waiting = [later]

        def simulate(simulator, study, *arguments):
            if waiting and not study.parent:
                waiting.pop().run()
            return simulator(study, *arguments)

        self.run(*options, simulate=simulate)

    def reject(self):
        """Leave what a rejected ``submit --nodes`` does, but for simulated trials."""
        pending.record(self.study, FOLDER.parent, is_part=True)


def read_entries():
    return json.loads((FOLDER / command_record.RECORD_FILE).read_text())["commands"]


def list_restarted_sizes(history):
    """Return the sizes at which a race or a narrower command may replace others."""
    trials = [
        x for command in command_record.read(FOLDER) for x in command.list_trials()
    ]
    sizes = {trial.ranks for trial in trials if trial.cell.role == "leader"}
    for earlier, later in combinations(history, 2):
        if earlier.ranks == later.ranks and set(later.kinds) < set(earlier.kinds):
            sizes.add(later.ranks)
    return sizes


def check_answer(history):
    """Check a folder against its commands, in the order in which they started."""
    report = read_report(FOLDER)
    (study,) = report.studies
    finished = {run.trial.id: run.trial for run in study.rows}
    seconds = [x.seconds for x in history if x.ids & finished.keys()][-1]
    current = [x for x in finished.values() if x.factors["compute.seconds"] == seconds]
    selected = {run.trial.id for run in study.selected.rows}
    assert selected <= {x.id for x in current}
    restarted = list_restarted_sizes([x for x in history if x.seconds == seconds])
    assert selected >= {x.id for x in current if x.ranks not in restarted}

    for verdict in study.selected.verdicts:
        ranks = verdict.configs[0].trial.ranks
        shown = {x.trial.facts.form_of or x.trial.algorithm for x in verdict.configs}
        if ranks in restarted:
            continue
        commands = [x for x in history if (x.ranks, x.seconds) == (ranks, seconds)]
        # One command alone may define a column, and then has no other rivals.
        is_whole = any(set(command.kinds) == shown for command in commands)
        if not is_whole and any(set(command.kinds) - shown for command in commands):
            assert any("missing" in doubt for doubt in verdict.doubts)
            assert " FAIL " in report.status().sentinel()
        if shown == set(KINDS):
            assert not verdict.doubts
    if history[-1].seconds == seconds:
        counts = read_status(FOLDER).counts
        assert counts.get("missing", 0) == len(study.selected.missing)


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "text"), SEQUENCES)
def test_no_finished_column_vanishes_and_no_rival_is_forgotten(seed, text):
    Path("tiny.toml").write_text(text)
    rng = random.Random(seed)

    def draw():
        seconds = rng.choice([0.002, 0.002, 0.01])
        kinds = rng.choice([KINDS, KINDS, KINDS[:2], KINDS[2:]])
        history.append(Command(rng.choice([2, 3, 4]), seconds, kinds))
        return history[-1]

    def reject():
        draw()
        if text == PROBED_STUDY:  # only the job's probes would have chosen its trials
            history.pop()
            pending.reserve(FOLDER, ["rejected"], is_part=True)
        else:
            history[-1].reject()

    events = [
        lambda: draw().run(),
        lambda: draw().interrupt(lambda _: rng.random() < 0.5),
        reject,
        lambda: draw().overlap(draw()),
        lambda: draw().overlap(draw(), "--until-significant=2"),
        lambda: draw().overlap(draw(), "--confirm"),
    ]
    history = [Command()]
    history[0].interrupt(lambda trial: trial.algorithm.kind not in ("sgp", "osgp"))
    for event in rng.sample(events, len(events)):
        entries = read_entries()
        event()
        kept = read_entries()
        if text == PROBED_STUDY:  # a repeated command moves to its reserved place
            assert all(entry in kept for entry in entries)
        else:
            assert kept[: len(entries)] == entries
        check_answer(history)


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [[], ["--until-significant=2"], ["--confirm"]], ids=str
)
def test_an_overtaken_command_prints_its_own_answer(options, capsys):
    first, later = (Command(2, seconds, KINDS[:2]) for seconds in (0.002, 0.01))
    first.overlap(later, *options)
    printed = capsys.readouterr().out
    assert printed.count(study_outcome.OVERTAKEN_NOTE) == 1
    assert any(entry["is_round"] for entry in read_entries()) == bool(options)
    (summary,) = json.loads((FOLDER / "summary.json").read_text())["studies"]
    assert first.ids <= set(summary["left_out"])
    assert later.ids.isdisjoint(summary["left_out"])

    first.run()
    assert "\n".join(read_report(FOLDER).format_body(100, is_full=False)) in printed
