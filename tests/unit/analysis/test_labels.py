"""Settings that differ, however slightly, have different labels in all output."""

import csv
import math
from dataclasses import replace

import msgspec
import pytest
from matplotlib.figure import Figure
from matplotlib.text import Text

from dsgd_bench import config
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.aggregation import group_runs, run_without_trace
from dsgd_bench.cli.commands import plan as commands_plan
from dsgd_bench.report import write_report
from dsgd_bench.report.export import fom
from dsgd_bench.spec.schema import format_exact, format_rounded
from dsgd_bench.spec.trial import OptimizerSpec, SlowdownSpec, SlowLinksSpec, Study
from tests.support.runs import synthetic

CLOSE_VALUES = (0.12345678, 0.12345699)
"""Values that are equal to six digits, the precision of much of the output."""


def trial_with_lr(lr=0.1, **more):
    spec = synthetic.make_trial("adpsgd", **more)
    return msgspec.structs.replace(spec, optimizer=OptimizerSpec(lr=lr))


def run_of(spec):
    return run_without_trace(spec, study="toy", status="exhausted", reason="")


@pytest.mark.slow
def test_settings_equal_to_six_digits_are_distinct(tmp_path, capsys):
    trials = [
        trial_with_lr(lr, repeat=repeat) for lr in CLOSE_VALUES for repeat in range(2)
    ]
    for each in trials:
        synthetic.save(synthetic.make_trace(each, moments=60), tmp_path / "toy")
    result = write_report(tmp_path / "toy")
    assert [len(group.runs) for group in result.studies[0].groups] == [2, 2]
    shown = result.terminal(columns=200)
    with (tmp_path / "toy" / "summary.csv").open() as file:
        algorithms = [record["algorithm"] for record in csv.DictReader(file)]
    names = fom.trial_names(result.studies[0].rows)
    commands_plan.print_plan(Study("toy", tmp_path / "toy.toml", tuple(trials)))
    plan = capsys.readouterr().out
    svg = " ".join(path.name for path in result.files)
    assert "convergence.png" in svg
    for place, lr in enumerate(CLOSE_VALUES):
        assert f"adpsgd, lr {lr} " in shown
        assert f"adpsgd, lr {lr} " in plan
        assert f"adpsgd, lr {lr}" == algorithms[place]
        assert sum(f"optimizer.lr={lr}," in name for name in names.values()) == 2


@pytest.mark.slow
def test_close_learning_rates_are_distinct_in_every_output(tmp_path, monkeypatch):
    """End to end from the study file: table, summary.csv, FOM lines and legends."""
    path = tmp_path / "toy.toml"
    path.write_text(
        """
        [study]
        ranks = 4
        budget = { seconds = 4.0 }
        [problem]
        kind = "softmax"
        [optimizer]
        lr = [0.1234567, 0.1234568]
        [algorithm]
        kind = "adpsgd"
        """
    )
    for each in config.read_study(path).trials:
        like = msgspec.structs.replace(trial_with_lr(), optimizer=each.optimizer)
        synthetic.save(synthetic.make_trace(like, moments=60), tmp_path / "toy")
    drawn = texts_drawn(monkeypatch)
    result = write_report(tmp_path / "toy")
    with (tmp_path / "toy" / "summary.csv").open() as file:
        points = [record["algorithm"] for record in csv.DictReader(file)]
    assert sorted(points) == ["adpsgd, lr 0.1234567", "adpsgd, lr 0.1234568"]
    naming = [texts for texts in drawn if any("AD-PSGD" in text for text in texts)]
    assert len(naming) >= 2, "the losses and the times, at least"
    merits = "\n".join(result.status().fom_lines())
    for point in points:
        assert f"{point} " in result.terminal(columns=200)
        rate = point.removeprefix("adpsgd, lr ")
        for texts in naming:  # a label may be wrapped, or be a part of a title
            assert f"AD-PSGD (lr {rate})" in "|".join(texts).replace("\n", " ")
        called = f"adpsgd,ranks=4,slowdown=none,optimizer.lr={rate},seed=0"
        assert merits.count(f"FOM loss[{called}]") == 1


def texts_drawn(monkeypatch):
    """Return a list that collects the legends and labels of every figure drawn."""
    drawn = []
    save = Figure.savefig

    def savefig(figure, *args, **more):
        drawn.append({text.get_text() for text in figure.findobj(Text)})
        return save(figure, *args, **more)

    monkeypatch.setattr(Figure, "savefig", savefig)
    return drawn


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (
            SlowdownSpec(kind="constant", ranks=(0,), factor=1.2345671),
            SlowdownSpec(kind="constant", ranks=(0,), factor=1.2345672),
        ),
        (
            SlowdownSpec(kind="transient", factor=2.0, probability=0.12345671),
            SlowdownSpec(kind="transient", factor=2.0, probability=0.12345672),
        ),
        (
            SlowdownSpec(kind="heavy-tailed", factor=2.0, alpha=1.2345671),
            SlowdownSpec(kind="heavy-tailed", factor=2.0, alpha=1.2345672),
        ),
        (
            SlowdownSpec(links=SlowLinksSpec(bandwidth=12345678.0)),
            SlowdownSpec(links=SlowLinksSpec(bandwidth=12345679.0)),
        ),
        (
            SlowdownSpec(links=SlowLinksSpec(seconds=0.0012345678)),
            SlowdownSpec(links=SlowLinksSpec(seconds=0.0012345679)),
        ),
    ],
)
def test_different_slowdowns_have_different_labels(one, other):
    runs = [
        run_of(msgspec.structs.replace(trial_with_lr(), slowdown=s))
        for s in (one, other)
    ]
    assert len(group_runs(runs)) == 2
    assert runs[0].trial.slowdown != runs[1].trial.slowdown


def test_different_targets_have_different_labels():
    runs = [run_of(trial_with_lr(target=target)) for target in CLOSE_VALUES]
    assert len({each.trial.target for each in runs}) == len(group_runs(runs)) == 2


def test_configurations_are_grouped_by_value_not_by_label(monkeypatch):
    monkeypatch.setattr(labels, "format_exact", lambda value: f"{value:.1g}")
    assert len(group_runs([run_of(trial_with_lr(lr)) for lr in CLOSE_VALUES])) == 2
    assert (
        len(group_runs([run_of(trial_with_lr(repeat=repeat)) for repeat in range(3)]))
        == 1
    )


def test_different_link_bandwidths_are_different_configurations():
    from dsgd_bench.host.links import HostLinks

    links = [HostLinks(("a", "b"), rate, {}).label for rate in (12345678.0, 12345679.0)]
    runs = [
        replace(each, trial=replace(each.trial, factors={"links": label}))
        for each, label in zip(
            (run_of(trial_with_lr()), run_of(trial_with_lr())), links, strict=True
        )
    ]
    assert len(group_runs(runs)) == 2


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0.1, "0.1"),
        (1e6, "1e+06"),
        (1e-9, "1e-09"),
        (1234567.0, "1234567"),
        (0.12345678, "0.12345678"),
        (math.inf, "inf"),
    ],
)
def test_exact_format_is_short_and_round_trips(value, text):
    assert format_exact(value) == text
    assert float(format_exact(value)) == value


def test_rounded_format_hides_floating_point_error():
    assert 0.0041 * 1e3 != 4.1, "so a computer rounds"
    assert format_rounded(0.0041 * 1e3) == "4.1"
    assert format_rounded(12345678 / 1e6) == "12.345678"


def test_stored_trial_without_a_newer_setting_has_the_same_configuration():
    settings = {"bucket_bytes": 64, "buckets": 0}
    current = synthetic.make_trial("allreduce-bucketed", settings=settings)
    older = msgspec.structs.replace(current.algorithm, settings={"bucket_bytes": 64})
    stored = msgspec.structs.replace(current, algorithm=older)
    assert labels.config_settings(stored) == labels.config_settings(current)


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (["compute.seconds", "problem.batch"], "seconds 1, batch 1"),
        (["budget.seconds", "compute.seconds"], "budget.seconds 1, compute.seconds 1"),
        (["ranks", "slowdown.links.ranks"], "1 ranks, links.ranks 1"),
        (
            ["optimizer.options.eps", "optimizer.schedule.options.eps"],
            "optimizer.options.eps 1, schedule.options.eps 1",
        ),
    ],
)
def test_keys_that_end_alike_keep_enough_of_their_sections(names, expected):
    assert labels.format_settings(dict.fromkeys(names, 1), names) == expected
