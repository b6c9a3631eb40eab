"""A probe that failed, stalled, was disturbed or ran elsewhere chooses no form."""

import shutil
from collections import Counter
from itertools import count

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench import report
from dsgd_bench.analysis.probe_checks import read_probe
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import allocation, contender_rounds, outcomes, runner
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.study.reuse import disturbed_trials
from dsgd_bench.trace import pending, trials
from tests.support.runs import synthetic

STUDY = {
    "study": {"ranks": 2, "budget": {"seconds": 1.0}},
    "problem": {"kind": "mlp", "data": "digits", "hidden": [8], "batch": 4},
    "measure": {"target": {"loss": 1.5}},
    "compute": {"mode": "emulated", "seconds": 0.004, "parameters": 100_000},
    "algorithm": [{"kind": ["allreduce", "sgp"]}],
    "forms": {"probe": True, "accumulation": [1]},
}

NARROW, WIDE = "bfloat16", "float32"


class Cluster:
    """Synthetic runs, in which 16 bits are faster; `events` hit all-reduce's probe."""

    def __init__(self, results, monkeypatch):
        self.results, self.hosts, self.machine = results, ["a", "a"], Machine()
        self.events, self.runs, self.clock = [], Counter(), count(1000)
        monkeypatch.setattr(
            allocation, "count_launched_nodes", lambda *_: len(set(self.hosts))
        )

    def run(self, study=None, **changes):
        study = study or db.read_study(STUDY, changes)
        pending.record(study, self.results)
        display = SilentDisplay()
        return runner.run_study(
            study, self.machine, self.results, display, self.execute
        )

    def execute(self, job, folder):
        trial, is_probe = job.trial, job.study == trials.PROBES
        is_all_reduce = trial.algorithm.kind.startswith("allreduce")
        is_watched = is_probe and is_all_reduce and trial.form[1] == NARROW
        self.runs["watched" if is_watched else job.study] += 1
        event = self.events.pop(0) if is_watched and self.events else ""
        trials.clear(folder, checkpoints=True)
        job.write(folder.job)
        if event in ("killed", "out of memory"):
            return outcomes.failed(folder.first_failure_reason(event))
        noise = 0.3 * (trial.form[1] == WIDE) + 0.2 * is_all_reduce
        trace = synthetic.make_trace(trial, noise=noise + (event == "disturbed"))
        trace.provenance |= {"hosts": self.hosts, "time_utc": str(next(self.clock))}
        if event == "stalled":
            trace["duration"][0, 9] += 2.5
        if event == "disturbed":
            trace["cpu_interval"][...], trace["steal"][...] = 1.0, 0.5
        saved = synthetic.save(trace, self.results.parent / "written" / job.study)
        (saved / "trace.h5").rename(folder.trace)
        shutil.rmtree(saved)
        if event == "damaged":
            folder.trace.write_bytes(b"")
        folder.ready.touch()
        return outcomes.FINISHED

    def forget_trials(self):
        """Leave what a job does that ends after its probes."""
        for folder in trials.find(self.results):
            shutil.rmtree(folder.path)
        self.runs.clear()

    @property
    def widths(self):
        """The number formats in which all-reduce has trained."""
        finished = [x for x in trials.find(self.results) if x.is_settled]
        stored = map(trials.read_trial, finished)
        return [x.form[1] for x in stored if x.algorithm.kind.startswith("allreduce")]

    def read_answer(self):
        (study,) = report.read_report(self.results / "study").studies
        warnings = [x.text for x in study.warnings if x.kind == "faulty-probes"]
        # A synthetic trace lacks the traffic of the ballast.
        doubts = tuple(x for x in study.verdicts[0].doubts if "verification" not in x)
        return doubts, "".join(warnings)


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    return Cluster(tmp_path / "results", monkeypatch)


@pytest.mark.parametrize("event", ["killed", "damaged", "stalled", "disturbed"])
def test_a_faulty_probe_runs_again(cluster, event):
    cluster.events = [event]
    assert not cluster.run().failed
    assert (cluster.runs["watched"], cluster.widths) == (2, [NARROW])
    assert cluster.read_answer() == ((), "")


def test_a_row_does_not_train_until_its_probe_succeeds(cluster):
    cluster.events = ["killed"] * 2
    ((_, reason),) = cluster.run().failed
    assert trials.PROBES in reason
    assert (cluster.runs["study"], cluster.widths) == (1, [])
    assert cluster.read_answer()[0] == ("trials of all-reduce failed",)
    assert not cluster.run().failed
    assert cluster.widths == [NARROW]
    assert cluster.read_answer() == ((), "")


def test_a_form_that_never_fits_is_left_out_with_a_doubt(cluster):
    cluster.events = ["out of memory"] * 2
    assert not cluster.run().failed
    assert cluster.widths == [WIDE]
    assert cluster.read_answer()[0] == ("faulty probes chose the form of all-reduce",)


def test_a_second_stall_is_not_counted(cluster):
    cluster.events = ["stalled"] * 2
    cluster.run()
    assert (cluster.runs["watched"], cluster.widths) == (2, [NARROW])
    assert cluster.read_answer() == ((), "")


def test_the_exchange_of_a_periodic_algorithm_is_not_a_stall(tmp_path):
    changes = {"algorithm.kind": "localsgd", "algorithm.every": 4}
    tables = {key: STUDY[key] for key in ("study", "problem")}
    (trial,) = db.read_study(tables, changes | {"study.budget.steps": 12}).trials
    trace = synthetic.make_trace(trial)
    trace["duration"][:] = 0.01
    trace["duration"][:, 3::4] = 0.09
    probe = read_probe(TrialFolder(synthetic.save(trace, tmp_path)))
    assert (probe.has_stalled, probe.timing.step) == (False, pytest.approx(0.03))


@pytest.mark.parametrize(
    ("hosts", "transport", "probes"),
    [("cc", "auto", 0), ("ab", "auto", 4), ("aa", "mpi", 4)],
)
def test_a_later_job_keeps_only_probes_of_its_layout(cluster, hosts, transport, probes):
    cluster.run()
    cluster.forget_trials()
    cluster.hosts, cluster.machine = list(hosts), Machine(transport=transport)
    cluster.run()
    assert cluster.runs[trials.PROBES] + cluster.runs["watched"] == probes
    assert cluster.read_answer() == ((), "")


def test_the_report_names_probes_that_ran_on_other_nodes(cluster, monkeypatch):
    cluster.run()
    cluster.forget_trials()
    cluster.hosts = ["a", "b"]
    monkeypatch.setattr(allocation, "count_launched_nodes", lambda *_: 1)
    cluster.run()
    doubts, warning = cluster.read_answer()
    assert doubts == ("faulty probes chose the form of all-reduce",)
    assert "A probe ran on 1 node instead of 2" in warning


@pytest.mark.slow
def test_rerun_disturbed_repeats_the_probe_and_all_repeats_of_its_row(cluster):
    cluster.events = ["disturbed"] * 2
    cluster.run(**{"study.repeats": 2})
    assert cluster.widths == [WIDE] * 2
    doubts, warning = cluster.read_answer()
    assert doubts == ("faulty probes chose the form of all-reduce",)
    assert "--rerun-disturbed" in warning

    cluster.runs.clear()
    study = disturbed_trials.add_doubtful_repeats(db.read_study(STUDY), cluster.results)
    assert len(disturbed_trials.set_aside(study, cluster.results)) == 2
    cluster.run(study)
    assert cluster.runs == {"watched": 1, "study": 2}
    assert cluster.widths == [NARROW] * 2
    assert cluster.read_answer() == ((), "")


@pytest.mark.slow
def test_rerun_disturbed_decides_anew_about_omitted_contenders(cluster, monkeypatch):
    monkeypatch.setattr(contender_rounds, "FURTHER_ROUNDS", 0)  # these runs all miss
    changes = {
        "forms.contenders": True,
        "study.ranks": 2,
        "study.budget.steps": 20,
        "axes.algorithms": ["sgp"],
        "axes.slowdowns": ["large-messages"],
    }
    study = structs.replace(db.read_study("sweep", changes), name="study")
    cluster.events = ["disturbed"] * 2
    cluster.run(study)
    assert "--rerun-disturbed" in cluster.read_answer()[1]
    places = trials.TrialLocator(cluster.results / "study")
    forms = [x for x in study.trials if x.algorithm.kind.startswith("allreduce")]
    assert {places.of(x).outcome for x in forms} == {"finished", "omitted"}

    moved = disturbed_trials.set_aside(study, cluster.results)
    assert moved == set(map(trial_id, forms))
    cluster.run(study)
    assert cluster.read_answer()[1] == ""


def test_two_trials_of_a_row_never_get_the_same_accumulation(cluster):
    delays = {"kind": "heavy-tailed", "factor": 2, "alpha": 3.0}
    changes = {"slowdown": delays, "forms.accumulation": [1, 2, 4]}
    study = db.read_study(STUDY, changes)
    cluster.run(study)
    best, second = (x for x in study.trials if x.algorithm.kind.startswith("allreduce"))
    places = trials.TrialLocator(cluster.results / "study")
    stored = [trials.read_trial(places.of(trial)) for trial in (best, second)]
    # Other probes had put the second accumulation first.
    swapped = best.with_form(*stored[1].form)
    Job("study", swapped, Machine()).write(places.of(best).job)
    shutil.rmtree(places.of(second).path)
    cluster.run(study)
    assert trials.read_trial(places.of(second)).form == stored[0].form
