"""The [network] table of a study: presets, overrides and invalid values."""

import pytest
from msgspec import structs

from dsgd_bench import config, report
from dsgd_bench.analysis import labels
from dsgd_bench.cli.commands.plan import print_plan
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.network import PRESETS
from dsgd_bench.spec.trial import Trial
from tests.support import synthetic

STUDY = """
[study]
ranks = 4
budget = { steps = 5 }
[problem]
kind = "quadratic"
[algorithm]
kind = "allreduce"
[compute]
mode = "emulated"
seconds = 0.01
"""


def read(tmp_path, network="", *changes):
    path = tmp_path / "study.toml"
    path.write_text(STUDY + network)
    return config.read_study(path, changes)


def test_a_study_without_the_table_has_trials_without_a_network(tmp_path):
    (trial,) = read(tmp_path).trials
    assert trial.network is None
    assert Trial.from_json(trial.to_json()) == trial


def test_keys_are_laid_over_a_preset_at_any_depth(tmp_path):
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
    table += "wire_bytes = [0, 1000]\nfar = { latency = [1e-6, 2e-6] }\n"
    trials = read(tmp_path, table).trials
    found = {
        (t.network.name, t.network.wire_bytes, t.network.inter_node.latency)
        for t in trials
    }
    assert len(trials) == len(found) == 8


def test_a_measured_operation_can_be_given(tmp_path):
    table = "[network.inter_node.operations]\nget = { seconds = 1e-5, rate = 1e9 }\n"
    (trial,) = read(tmp_path, table).trials
    assert trial.network.inter_node.operations["get"].seconds == 1e-5


def test_trials_are_left_out_by_their_network(tmp_path):
    table = '[network]\npreset = ["ethernet-10", "ethernet-100"]\n[[exclude]]\n'
    table += 'when = { network = { name = "ethernet-10" } }\nreason = "known"\n'
    study = read(tmp_path, table)
    assert [t.network.name for t in study.trials] == ["ethernet-100"]
    assert len(study.excluded) == 1


@pytest.mark.parametrize(
    ("table", "said"),
    [
        ('preset = "ethernet-11"', "did you mean 'ethernet-10'"),
        ("latency = 1.0", r"network.latency \(.*\) does not exist"),
        (
            "inter_node = { bandwidth = -1.0 }",
            "network.inter_node.bandwidth is -1.0 but must be a number at",
        ),
        ('progress = "some"', "network.progress"),
        ("ranks_per_node = 0", "network.ranks_per_node"),
        ("preset = { a = 1 }", "network.preset is"),
        ("cpu_rate = 1e9", "network.cpu_rate has no effect when network.model is"),
        ("duplex = 1.5", "network.duplex has no effect when network.model is"),
        ("update = { busy_rate = 1e9 }", "needs network.update.rate"),
        (
            "inter_node.operations.get.bandwidth = -1",
            "network.inter_node.operations.get.bandwidth is -1 but",
        ),
        ("inter_node.operations.gett.bandwidth = 1e9", "a key of .*did you mean 'get'"),
        ("update.codecs.top1.encode = 1e9", "'top1', which is not a codec"),
        ("update.codecs.top.encode = -1", "network.update.codecs.top.encode"),
        ('topology = { kind = "ring" }', "network.topology.kind"),
        (
            'preset = "ethernet-10"\ntopology = { oversubscription = 8 }',
            'oversubscription has no effect .* switch: set the kind to "two-level" or',
        ),
        (
            'preset = "ethernet-10"\ntopology = { kind = "two-level", spines = 2 }',
            'spines has no effect .* set the kind to "fat-tree",',
        ),
        ("background = { share = 0.9 }", "background.share has no effect"),
        ("ranks_per_node = 64\n[slowdown.links]\nrate = 1e6", "ranks are on one"),
        (
            'ranks_per_node = 2\n[slowdown.links]\nrate = 1e6\npairs = ["1-2", "2-3"]',
            "contains 2-3, but both ranks are on one simulated node",
        ),
        (
            'model = "flows"\ntopology = { kind = "fat-tree" }',
            "needs the NIC bandwidth",
        ),
    ],
)
def test_what_no_network_has_is_refused(tmp_path, table, said):
    with pytest.raises(ConfigError, match=said):
        read(tmp_path, f"[network]\n{table}\n")


def test_a_simulated_trial_needs_gradient_times(tmp_path):
    measured = ('compute={mode="measured", seconds=0.0}',)
    read(tmp_path, "", *measured)
    with pytest.raises(ConfigError, match="a simulation needs a gradient time"):
        read(tmp_path, "[network]\n", *measured)


def test_only_studies_without_networks_are_run(tmp_path):
    config.check_measured(read(tmp_path))
    with pytest.raises(ConfigError, match="use dsgd-bench simulate"):
        config.check_measured(read(tmp_path, "[network]\n"))


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ('compute.distribution="gamma"', "compute.variation is missing"),
        ("compute.variation=0.1", "compute.variation has no effect"),
        ('compute={mode="resampled", seconds=0.0}', "compute.trace is missing"),
        ('compute={mode="resampled", trace="t.h5"}', "compute.seconds has no effect"),
        ('compute.trace="t.h5"', "compute.trace has no effect"),
    ],
)
def test_gradient_times_that_cannot_be_are_refused(tmp_path, change, said):
    with pytest.raises(ConfigError, match=said):
        read(tmp_path, "", change)


CABLES = [
    ["0-3,leaf0,10e9", f"leaf0,leaf1,{rate}", "4-9,leaf1,10e9"] for rate in (1e9, 2e9)
]


def test_lines_of_files_are_short_in_tables_and_differ(tmp_path):
    topology = f'kind = "cables", cables = {CABLES}'
    table = f'[network]\npreset = "ethernet-10"\ntopology = {{ {topology} }}\n'
    factors = [labels.config_settings(trial) for trial in read(tmp_path, table).trials]
    (key,) = labels.varying_keys(factors)
    said = {labels.format_settings(each, [key]) for each in factors}
    assert len(said) == 2
    assert all(each.startswith("cables 3 lines ") for each in said)


RECORDED = {
    "network.rates": '[network]\npreset = "ethernet-10"\nrates = ["{},0,1e9"]\n',
    "slowdown.speeds": '[slowdown]\nkind = "recorded"\nspeeds = ["{},0,2"]\n',
}


@pytest.mark.parametrize("key", RECORDED)
@pytest.mark.parametrize(("last", "short"), [(1.5, True), (60, False), (0, False)])
@pytest.mark.slow
def test_recordings_that_end_before_a_trial_are_named(
    tmp_path, capsys, key, last, short
):
    table = RECORDED[key].format(last)
    study = read(tmp_path, table, "study.budget={seconds=4.0, steps=9999}")
    print_plan(study)
    plan = capsys.readouterr().out
    assert (f"{key}: the recording ends at {last} s" in plan) is short
    assert (f"{key}: has no effect before {last} s" in plan) is (last == 60)

    asked, toy = study.trials[0], synthetic.make_trial(seconds=4.0)
    toy = structs.replace(toy, network=asked.network, slowdown=asked.slowdown)
    synthetic.save(synthetic.make_trace(toy), tmp_path / "toy")
    (found,) = report.read_report(tmp_path / "toy").studies
    said = [each.text for each in found.warnings if each.kind == "short-recordings"]
    late = [text for text in said if text.startswith(f"{key} has no effect before 60")]
    assert len(late) == (last == 60)
    said = [text for text in said if text not in late]
    expected = f"{key} end at 1.50 s, but 1 of 1 runs lasted longer"
    assert [expected in text for text in said] == [True] * short
