"""Every entry of `compat.renamed_settings`, wherever a user can write it."""

import json
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

import dsgd_bench as db
from dsgd_bench import cli
from dsgd_bench.algorithms import ALGORITHMS, base, kit
from dsgd_bench.arrays import updates
from dsgd_bench.compat import renamed_settings as renamed
from dsgd_bench.config import read_machine, read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.codecs import CODECS
from dsgd_bench.report import Report
from dsgd_bench.spec.trial import Trial
from tests.integration.compat.released_names import csv_rows, figures_of_merit

BASE = {
    "study": {"ranks": 2, "budget": {"steps": 3}},
    "problem": {"kind": "quadratic", "dimension": 4},
    "compute": {"mode": "emulated", "seconds": 0.01},
    "algorithm": {"kind": "choco"},
}

KEYS = [
    (renamed.former_key(f"{table}.{new}"), f"{table}.{new}")
    for table, keys in renamed.STUDY_KEYS.items()
    for new in keys.values()
]
VALUES = {
    "snapshots": 7,
    "bandwidth": 1e6,
    "inter_node": {"latency": 0.5},
    "intra_node": {"latency": 0.5},
}

OVERRIDES = [
    *(
        ({old: value}, {new: value})
        for old, new in KEYS
        for value in [VALUES.get(new.split(".")[-1], {"encode": 1e9})]
    ),
    *(
        ({"algorithm.kind": old}, {"algorithm.kind": new})
        for old, new in renamed.ALGORITHM_NAMES.items()
    ),
    *(
        ({"algorithm.codec": old}, {"algorithm.codec": new})
        for old, new in renamed.CODEC_NAMES.items()
    ),
    *(
        tuple({"algorithm.kind": kind, f"algorithm.{key}": 0.5} for key in pair)
        for kind in sorted(renamed.COMPRESSING_ALGORITHMS)
        for pair in renamed.ALGORITHM_SETTINGS.items()
    ),
]
"""Pairs of equivalent overrides: with a former name, and with the current one."""

FORMER_STUDY = """
study = {ranks = 2, budget = {steps = 3}}
problem = {kind = "quadratic", dimension = 8}
compute = {mode = "emulated", seconds = 0.01}
algorithm = {kind = "allreduce-coded", codec = "top", feedback = false, share = 0.5}
network = {far = {rate = [1e6, 1e7]}}
"""

PLUGIN = """
from dsgd_bench.algorithms.kit import CodecName

def mine(x, worker, *, codec: CodecName = "whole", share: float = 0.1):
    yield x
"""


def with_current_names(text):
    for old, new in (
        ("-coded", "-compressed"),
        ('"top"', '"topk"'),
        ("share", "density"),
        ("far", "inter_node"),
        ("rate", "bandwidth"),
    ):
        text = text.replace(old, new)
    return text


@pytest.mark.parametrize(("former", "current"), OVERRIDES, ids=str)
def test_both_names_give_the_same_trial_stored_under_the_former(former, current):
    old, new = read_study(BASE, former), read_study(BASE, current)
    assert old.trials == new.trials != read_study(BASE).trials
    assert (old.former_names, new.former_names) == (True, False)
    stored = new.trials[0].to_json()
    assert Trial.from_json(stored) == new.trials[0]
    for word in ("bandwidth", '_node":{', "snapshots", "density", "topk", "fp16"):
        assert word not in stored
    assert "-compressed" not in stored
    assert "-quantized" not in stored


@pytest.mark.parametrize(
    ("old", "new"), [*KEYS, ("algorithm.share", "algorithm.density")]
)
def test_rejects_a_key_under_both_names(old, new):
    old = f"{new.rpartition('.')[0]}.{old.rpartition('.')[2]}"
    with pytest.raises(ConfigError, match=f"{old} is the former name of {new}, and"):
        read_study(BASE, {old: 5, new: 5})


@pytest.mark.parametrize(
    ("table", "written", "overridden"),
    [
        ("measure", "snapshots", "copies"),
        ("measure", "copies", "snapshots"),
        ("algorithm", "density", "share"),
        ("algorithm", "share", "density"),
    ],
)
def test_override_replaces_a_key_of_the_other_name(table, written, overridden):
    before, after = (4, 5) if table == "measure" else (0.1, 0.2)
    study = BASE | {table: BASE.get(table, {}) | {written: before}}
    change = [f"{table}.{overridden}={after}"]
    assert read_study(study, change).trials == read_study(BASE, change).trials


@pytest.mark.parametrize("setting", ["share", "density"])
def test_zip_and_exclude_accept_former_names(setting):
    when = {"algorithm.kind": "sgp-coded", "algorithm.codec": "top"}
    when |= {"algorithm.share": 0.1, "network.far.rate": 1e6}
    study = read_study(
        BASE | {"exclude": [{"when": when, "reason": "test"}]},
        {
            "algorithm": {"kind": "sgp-compressed", "codec": "topk"},
            f"algorithm.{setting}": [0.1, 0.2],
            "network.inter_node.bandwidth": [1e6, 1e7],
            "study.zip": [["algorithm.share", "network.far.rate"]],
        },
    )
    assert [trial.algorithm.settings["density"] for trial in study.trials] == [0.2]
    assert len(study.excluded) == 1


def test_plugin_settings_keep_their_names_and_values(tmp_path):
    (tmp_path / "mine.py").write_text(PLUGIN)
    algorithm = {"kind": [f"{tmp_path}/mine.py:mine", "choco"], "codec": "top"}
    trials = read_study(BASE | {"algorithm": algorithm | {"share": 0.5}}).trials
    builtin, plugin = sorted(trials, key=lambda trial: trial.algorithm.kind)
    assert plugin.algorithm.settings == {"codec": "top", "share": 0.5}
    assert builtin.algorithm.settings["density"] == 0.5
    assert trial_id(Trial.from_json(plugin.to_json())) == trial_id(plugin)


def test_errors_offer_only_current_codec_names():
    with pytest.raises(ConfigError, match="topk") as error:
        read_study(BASE, {"algorithm.codec": "zip"})
    assert "whole" not in str(error.value)


def test_machine_file_accepts_rate(tmp_path):
    path = tmp_path / "machine.toml"
    path.write_text("links.rate = 1e9")
    links = read_machine(path).links
    assert links.bandwidth == links.rate == 1e9
    path.write_text("links = {rate = 1e9, bandwidth = 1e9}")
    with pytest.raises(ConfigError, match="both are given"):
        read_machine(path)


@pytest.mark.parametrize(("old", "new"), renamed.FLAGS.items())
def test_former_flag_is_accepted_but_hidden(old, new, capsys):
    command = ["run", "s"] if "until" in old else ["recommend", "--ranks", "2"]
    parser, name = cli.parser(command[0]), new[2:].replace("-", "_")
    for flag in (old, old[:-1], old[:5], new):
        assert getattr(parser.parse_args([*command, flag, "2000"]), name) == 2000
    with pytest.raises(SystemExit):
        parser.parse_args([*command, old, "2000", new, "2000"])
    assert renamed.duplicate_name_message(old, new) in capsys.readouterr().err
    with pytest.raises(SystemExit):
        parser.parse_args([command[0], "--help"])
    assert f"{old} " not in capsys.readouterr().out


def test_map_accepts_former_axes():
    command = ["recommend", "--ranks", "2", "--map", "rate,gradient"]
    axes = cli.parser("recommend").parse_args(command).map
    assert list(axes) == ["bandwidth", "gradient_time"]


@pytest.mark.parametrize(("old", "new"), renamed.CONDITIONS.items())
def test_conditions_accept_former_keywords(old, new):
    conditions = db.Conditions(4, **{old: 2000.0})
    assert conditions == db.Conditions(4, **{new: 2000.0})
    assert getattr(conditions, old) == 2000.0
    with pytest.raises(ConfigError, match="both are given"):
        db.Conditions(4, **{old: 2000.0, new: 2000.0})


def test_python_lookups_accept_former_names():
    for table, names in (
        (ALGORITHMS, renamed.ALGORITHM_NAMES),
        (CODECS, renamed.CODEC_NAMES),
    ):
        for old, new in names.items():
            assert table[old] is table[new]
            assert old not in list(table)
    assert np.isclose(kit.compressed_fraction("top", share=0.25), 0.5)


def test_functions_accept_former_keywords_and_methods():
    osgp = base.from_plugin("mine", found=ALGORITHMS["osgp"])
    assert osgp.today({"biased": True}) == {"weights": False}
    g, x, scratch = np.ones(2), np.ones(2), SimpleNamespace(step=np.ones(2))
    scratch.decayed = np.ones(2)
    updates.compensate(g, x, before=np.zeros(2), strength=1.0, scratch=scratch)
    updates.compensate_adaptively(
        g, x, before=x, mean_square=np.ones(2), rates=(1.0, 0.5), scratch=scratch
    )
    assert g.tolist() == [2.0, 2.0]


def test_reports_accept_former_attributes(tmp_path):
    report = Report(studies=(), command="dsgd-bench report", whole=False)
    assert report.whole is report.complete is False
    status = report.standing(ids=["0123456789ab"], home=tmp_path)
    assert status == report.status(ids=["0123456789ab"], study_folder=tmp_path)
    assert "FOM trials_missing 1 count" in status.lines()


@pytest.mark.usefixtures("few_figures", "command")
def test_output_follows_the_names_of_the_study(tmp_path, capsys):
    def run(*arguments):
        assert cli.main(list(arguments)) == 0
        names = figures_of_merit(capsys.readouterr().out)
        row = csv_rows("results/s/summary.csv")[0]
        assert float(row["network.far.rate"]) == 1e6
        report = json.loads(Path("results/s/summary.json").read_text())
        assert "measure.copies" in report["studies"][0]["points"][0]["settings"]
        losses = [name for name in names if name.startswith("loss[") and "+06" in name]
        return [name.partition(",seed")[0][5:] for name in losses], row["algorithm"]

    rest = "ranks=2,slowdown=none,network"
    former = f"allreduce-coded,top,feedback=False,share=0.5,{rest}.far.rate=1e+06"
    current = (
        f"allreduce-compressed,topk,density=0.5,feedback=False,{rest}"
        ".inter_node.bandwidth=1e+06"
    )
    former_label = "allreduce-coded, top, feedback False, share 0.5"
    current_label = "allreduce-compressed, topk, density 0.5, feedback False"
    (tmp_path / "s.toml").write_text(FORMER_STUDY)
    assert run("simulate", "s.toml") == ([former], former_label)
    assert run("report", "results/s") == ([current, former], former_label)
    traces = {p: p.stat().st_mtime_ns for p in Path("results").rglob("trace.h5")}
    (tmp_path / "s.toml").write_text(with_current_names(FORMER_STUDY))
    assert run("simulate", "s.toml") == ([current], current_label)
    assert run("report", "results/s") == ([current, former], current_label)
    assert traces == {
        p: p.stat().st_mtime_ns for p in Path("results").rglob("trace.h5")
    }
