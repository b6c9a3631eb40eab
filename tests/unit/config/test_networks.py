"""The [network] table of a study: presets, overrides and sweeps."""

import pytest
from msgspec import structs

from dsgd_bench import config, report
from dsgd_bench.analysis import labels
from dsgd_bench.cli.commands.plan import print_plan
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.network import PRESETS
from dsgd_bench.spec.trial import Trial
from tests.support.runs import synthetic
from tests.support.studies.network_studies import read


def test_study_without_the_table_has_no_network(tmp_path):
    (trial,) = read(tmp_path).trials
    assert trial.network is None
    assert Trial.from_json(trial.to_json()) == trial


@pytest.mark.parametrize(
    "line",
    ["", "ranks_per_node = 2", "intra_node.latency = 1e-6", "allreduce.seconds = 0.1"],
)
def test_a_table_without_links_between_nodes_keeps_the_default_ones(tmp_path, line):
    (trial,) = read(tmp_path, f"[network]\n{line}\n").trials
    assert trial.network.inter_node == PRESETS["ethernet-10"].inter_node


def test_keys_override_a_preset_at_any_depth(tmp_path):
    table = '[network]\npreset = "ethernet-25"\nranks_per_node = 2\n'
    table += "[network.inter_node]\nlatency = 1e-3\n"
    (trial,) = read(tmp_path, table).trials
    preset = PRESETS["ethernet-25"]
    assert trial.network.inter_node.latency == 1e-3
    assert trial.network.inter_node.bandwidth == preset.inter_node.bandwidth
    assert trial.network.intra_node == preset.intra_node
    assert trial.network.ranks_per_node == 2
    assert Trial.from_json(trial.to_json()) == trial


def test_presets_and_keys_are_swept(tmp_path):
    table = '[network]\npreset = ["ethernet-10", "ethernet-100"]\n'
    table += "wire_bytes = [0, 1000]\ninter_node = { latency = [1e-6, 2e-6] }\n"
    trials = read(tmp_path, table).trials
    actual = {
        (t.network.name, t.network.wire_bytes, t.network.inter_node.latency)
        for t in trials
    }
    assert len(trials) == len(actual) == 8


def test_accepts_measured_operation_costs(tmp_path):
    table = (
        "[network.inter_node.operations]\nget = { seconds = 1e-5, bandwidth = 1e9 }\n"
    )
    (trial,) = read(tmp_path, table).trials
    assert trial.network.inter_node.operations["get"].seconds == 1e-5


def test_exclusions_match_network_keys(tmp_path):
    table = '[network]\npreset = ["ethernet-10", "ethernet-100"]\n[[exclude]]\n'
    table += 'when = { network = { name = "ethernet-10" } }\nreason = "known"\n'
    study = read(tmp_path, table)
    assert [t.network.name for t in study.trials] == ["ethernet-100"]
    assert len(study.excluded) == 1


def test_rejects_running_a_study_with_a_network(tmp_path):
    config.check_measured(read(tmp_path))
    with pytest.raises(ConfigError, match="use dsgd-bench simulate"):
        config.check_measured(read(tmp_path, "[network]\n"))


CABLES = [
    ["0-3,leaf0,10e9", f"leaf0,leaf1,{rate}", "4-9,leaf1,10e9"] for rate in (1e9, 2e9)
]


def test_table_rows_get_short_distinct_labels(tmp_path):
    topology = f'kind = "cables", cables = {CABLES}'
    table = f'[network]\npreset = "ethernet-10"\ntopology = {{ {topology} }}\n'
    factors = [labels.config_settings(trial) for trial in read(tmp_path, table).trials]
    (key,) = labels.varying_keys(factors)
    expected_text = {labels.format_settings(each, [key]) for each in factors}
    assert len(expected_text) == 2
    assert all(each.startswith("cables 3 lines ") for each in expected_text)


RECORDED = {
    "network.rates": '[network]\npreset = "ethernet-10"\nrates = ["{},0,1e9"]\n',
    "slowdown.speeds": '[slowdown]\nkind = "recorded"\nspeeds = ["{},0,2"]\n',
}


@pytest.mark.parametrize("key", RECORDED)
@pytest.mark.parametrize(("last", "short"), [(1.5, True), (60, False), (0, False)])
@pytest.mark.slow
def test_reports_recordings_shorter_than_the_trial(tmp_path, capsys, key, last, short):
    table = RECORDED[key].format(last)
    study = read(tmp_path, table, "study.budget={seconds=4.0, steps=9999}")
    print_plan(study)
    plan = capsys.readouterr().out
    assert (f"{key}: the recording ends at {last} s" in plan) is short
    assert (f"{key}: has no effect before {last} s" in plan) is (last == 60)

    asked, toy = study.trials[0], synthetic.make_trial(seconds=4.0)
    toy = structs.replace(toy, network=asked.network, slowdown=asked.slowdown)
    synthetic.save(synthetic.make_trace(toy), tmp_path / "toy")
    (actual,) = report.read_report(tmp_path / "toy").studies
    expected_text = [
        each.text for each in actual.warnings if each.kind == "short-recordings"
    ]
    late = [
        text
        for text in expected_text
        if text.startswith(f"{key} has no effect before 60")
    ]
    assert len(late) == (last == 60)
    expected_text = [text for text in expected_text if text not in late]
    expected = f"{key} end at 1.50 s, but 1 of 1 runs lasted longer"
    assert [expected in text for text in expected_text] == [True] * short


def test_keys_of_the_hierarchical_all_reduce_need_that_algorithm(tmp_path):
    table = '[network]\npreset = "nvlink-efa"\n'
    table += 'allreduce.algorithm = ["ring", "hierarchical"]\n'
    assert len(read(tmp_path, table).trials) == 2
    with pytest.raises(ConfigError, match=r"allreduce\.efficiency has no effect"):
        read(tmp_path, table + "allreduce.efficiency = 0.5\n")


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("bandwidth = 1e9, sizes = [8, 16], fractions = [1.0]", "2 sizes but 1"),
        ("bandwidth = 1e9, sizes = [8, 8], fractions = [0.5, 1.0]", "must increase"),
        ("sizes = [8], fractions = [0.5]", "fractions has no effect"),
    ],
)
def test_rejects_invalid_bandwidth_fractions(tmp_path, keys, message):
    with pytest.raises(ConfigError, match=message):
        read(tmp_path, f"[network]\nallreduce = {{ {keys} }}\n")
