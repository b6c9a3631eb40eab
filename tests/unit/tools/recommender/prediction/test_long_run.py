"""The recommendation for a long run: step times, sample factors and the answer."""

import json
import re
import shlex
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.cli import dispatch
from dsgd_bench.spec.argument_types import parse_bandwidth
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction import (
    answer,
    candidates,
    caveats,
    contenders,
    follow_up,
    long_run,
    predictor,
    table,
    thresholds,
)
from dsgd_bench.tools.recommender.prediction.candidates import (
    CORE_ALGORITHMS,
    AlgorithmChoice,
)
from dsgd_bench.tools.recommender.prediction.predictor import Predictor
from dsgd_bench.tools.sample_factors.evidence import Evidence
from tests.support.studies.plans import only, predict
from tests.support.studies.recommend_studies import SOFTMAX_STUDY

FACTORS = """\
algorithm,workers,sample_factor,sample_factor_low,sample_factor_high,staleness,\
compression_ratio,gradients_per_exchange
sgp,4,1.3,1.2,1.4,0,1,1
adpsgd,4,1.3,1.2,1.4,6,1,1
dasgd,4,1.5,1.3,1.7,12,1,4
powersgd,4,1.2,1.1,1.3,0,8,1
"""

SERVER_FACTORS = f"""\
{FACTORS.splitlines()[0]},settings
asgd,2,1,1,1,9,1,1,"{{""servers"": 2}}"
"""

SMALL = {"ranks": 4, "parameters": "1B", "global_batch": 2**15, "efficiency": "k.csv"}


@pytest.fixture(autouse=True)
def workplace(tmp_path, monkeypatch):
    """Work in an empty folder, and without the reference table."""
    monkeypatch.setattr(predictor, "Evidence", partial(Evidence, reference=tmp_path))
    monkeypatch.chdir(tmp_path)
    Path("k.csv").write_text(FACTORS)


@pytest.fixture
def few_entrants(monkeypatch):
    """Search the algorithms that fill the short answer, instead of all."""
    kinds = *CORE_ALGORITHMS, "adpsgd-waitfree", "diloco", "noloco", "dpsgd", "localsgd"
    monkeypatch.setattr(
        candidates, "list_entrants", lambda _: [*map(AlgorithmChoice, kinds)]
    )


def run(command, capsys):
    with pytest.raises(SystemExit) as ended:
        sys.exit(dispatch.main(["recommend", *shlex.split(command)]))
    return ended.value.code, *capsys.readouterr()


def test_time_is_steps_times_factor_times_step_time():
    """Local SGD pays for a ring all-reduce in every eighth step."""
    Path("k.csv").write_text(FACTORS + "localsgd,4,2,1.6,2.5,0,1,8\n")
    found = only("kind=localsgd", **SMALL, bandwidth=1e9, gradient_time=12.0)
    (local,), ring = found.predictions, 2 * 3 / 4 * 2e9 * 8 / 1e9
    seconds = 20e9 / 2**15 * 2 * (12 + ring / 8)
    assert local.seconds.value == pytest.approx(seconds, rel=0.03)
    assert local.gpu_hours == pytest.approx(4 * seconds / 3600, rel=0.03)


def test_gpu_hours_count_the_server():
    Path("k.csv").write_text(FACTORS + "asgd,3,1,1,1,9,1,1\n")
    served = predict(Conditions(**SMALL), "asgd")
    assert served.plan.method.computing_ranks == 3
    assert served.gpu_hours == pytest.approx(4 * served.seconds.value / 3600)


@pytest.mark.slow
def test_requested_algorithm_is_ranked_even_if_no_loop_can_run_it():
    settings = ["algorithm.kind=asgd", "algorithm.servers=2"]
    Path("k.csv").write_text(SERVER_FACTORS)
    result = db.recommend(Conditions(**SMALL, settings=settings), progress=False)
    assert result.order == ("allreduce", "asgd")
    assert result.settings["asgd"]["algorithm.servers"] == 2
    assert result.script == result.baseline_script
    assert "nothing else that a training loop can run" in result.verdict
    assert any(note.startswith("Only a study can run") for note in result.notes)


def test_plan_that_no_loop_can_run_never_wins():
    Path("k.csv").write_text(SERVER_FACTORS)
    forecast = only("kind=asgd", "servers=2", **SMALL)
    served = forecast.predictions[0]
    instant = replace(served, state=replace(served.state, step_seconds=1e-3))
    forecast = replace(forecast, predictions=(instant,))
    assert forecast.is_faster(instant)
    assert forecast.recommended is forecast.order[0] is forecast.baseline


def test_winner_needs_evidence_for_its_regime_and_an_interval_above_one():
    compressed = only("kind=powersgd", bandwidth=1e10, **SMALL)
    assert compressed.winner is None
    assert "8-fold compression" in compressed.predictions[0].factor.reason
    assert contenders.undecided(compressed) == [*compressed.predictions]
    close = only("kind=adpsgd", bandwidth=1e13, slow=1.7, slow_ranks=2, **SMALL)
    speedup = close.speedup(close.predictions[0])
    assert speedup.low < 1 < speedup.value
    assert answer.describe_verdict(close).startswith("Use all-reduce (DDP) on 4 ranks")
    brief = only("kind=diloco", "every=100", bandwidth=1e9, tokens="10M", **SMALL)
    assert "fewer than 10 periods" in brief.predictions[0].factor.reason


def test_what_the_loop_rejects_gets_a_reason_and_no_plan():
    machine = {"nodes": 4, "profile": "nvlink-efa", "parameters": "7B"}
    found = only("kind=powersgd", bandwidth=1e9, efficiency="k.csv", **machine)
    assert not found.predictions
    assert re.search("Cannot run: powersgd .*sharded", table.short_table(found))
    assert any("--set" in each for each in caveats.list_caveats(found))


@pytest.mark.parametrize(("milder", "could_win"), [(2, True), (500, False)])
def test_contender_is_plausible_and_its_study_has_ten_exchanges(milder, could_win):
    rows = f"{FACTORS}adpsgd-waitfree,4,{milder},1.3,1000,1,1,4\n"
    Path("k.csv").write_text(rows)
    found = only(
        'kind=["adpsgd-waitfree","qgm"]', gradient_time=0.1, bandwidth=1e9, **SMALL
    )
    undecided = contenders.undecided(found)
    assert [each.kind for each in undecided] == ["adpsgd-waitfree"] * could_win
    for each in undecided:
        assert "a milder run needed 2.0" in contenders.describe_undecided(found, each)
        path = follow_up.write_efficiency_study(found, undecided, Path(), None)
        gradients_per_transfer = 2e9 * 8 / 1e9 / each.state.step_seconds
        assert db.read_study(path).trials[0].budget.steps > 10 * gradients_per_transfer


@pytest.mark.slow
@pytest.mark.usefixtures("few_entrants")
def test_answer_and_its_statements_on_other_conditions(monkeypatch):
    monkeypatch.setenv("COLUMNS", "100")
    given = Conditions(4, parameters="1B", bandwidth=1e9, efficiency="k.csv")
    result = db.recommend(given, progress=False)
    lines = repr(result).split("\n")
    assert lines[0].startswith("Use diloco")
    assert len(re.findall(r"(days|h) and [\d,]+ GPU-hours", result.verdict)) == 2
    assert len(lines) <= 40, "\n".join(lines)
    assert all(len(line) <= 100 for line in lines if "dsgd-bench" not in line)
    assert all(f"\n{kind}" in repr(result) for kind in CORE_ALGORITHMS)
    assert result.order[0] == result.rows[0]["algorithm"] == "diloco"
    assert result.rows[0]["settings"]["outer_momentum"] == 0.9
    pruned = Predictor(given).answer(given).recommended
    assert pruned.seconds.value == result.rows[0]["seconds"]
    assert result.settings["diloco"]["study.ranks"] == result.rows[0]["ranks"]
    assert "dpsgd" in result.left_out
    assert Path(re.search("figure: (.*)", repr(result))[1]).is_file()
    assert not list(Path("results").rglob("trace.h5"))

    stated = re.findall(r"with --(\w+) (\S+), the answer is ([\w-]+)", result.changes)
    assert stated
    for flag, text, name in stated:
        value = float(text[2:]) if flag == "slow" else parse_bandwidth(text)
        there = Predictor(given).answer(replace(given, **{flag: value}))
        assert there.answer == name.replace("all-reduce", "allreduce") != "diloco"

    assert db.read_study(result.confirmation[0]).trials
    assert "noloco" in result.results.points["algorithm"]


def test_names_a_batch_in_sequences_and_the_bandwidth_for_a_second_node():
    found = only("kind=allreduce", **SMALL | {"global_batch": 256})
    assert any("not sequences" in each for each in caveats.list_caveats(found))
    found = only("kind=allreduce", **SMALL, bandwidth=1e9)
    sweep = thresholds.sweep_bandwidth(Predictor(found.conditions), found)
    below, above = (sweep.forecasts[x].baseline.plan.layout for x in sweep.change(1))
    assert below.ranks == 1 < above.ranks


def test_notes_a_baseline_that_waits_for_its_shards():
    found = only("kind=allreduce", nodes=1, gpus_per_node=2, parameters="7B")
    assert any("reshard_after" in each for each in caveats.list_caveats(found))


def test_one_node_with_scripts_and_json(capsys):
    command = "--nodes 1 --profile nvlink-efa --parameters 7B --bandwidth 1G"
    status, out, err = run(f"{command} --script a.py --json rows.json", capsys)
    assert status == 0
    assert out.startswith("Use all-reduce (FSDP) on one node")
    assert "no effect on one node" in err
    (row,) = json.loads(Path("rows.json").read_text())["rows"]
    assert row["seconds"] == pytest.approx(row["steps"] * row["step_seconds"], rel=1e-4)
    assert (row["memory_bytes"], row["k"]) == (7e9 * 16 / 8, 1)
    text = Path("a.py").read_text()
    assert f"ACCUMULATION = {row['accumulation']}\nSTEPS = {row['steps']}\n" in text
    assert "dsgd_bench" not in text
    code = re.findall(r"(?m)^    +\w.*", out)
    assert len(code) == 3
    assert all(line in text for line in code)


@pytest.mark.slow
def test_printed_command_measures_the_algorithm_that_could_win(capsys):
    command = "--ranks 4 --parameters 1B --bandwidth 1G --set algorithm.kind=localsgd"
    status, out, _ = run(f"{command} --global-batch 20M --gradient-time 4", capsys)
    text = " ".join(out.split())
    assert status == 0
    assert text.startswith("Use all-reduce (DDP) on one rank")
    assert re.search(r"localsgd, every 8 could win: .* fewer than 2\.\d times", text)
    assert "exceeds the critical batch size of about 5.5M" in text
    arguments = shlex.split(re.search(r"dsgd-bench (efficiency .*)", out)[1])
    trial = db.read_study(arguments[1]).trials[0]
    assert (trial.ranks, trial.network.wire_bytes) == (4, 2 * 10**9)
    assert dispatch.main([*arguments, "--dry-run"]) == 0


@pytest.mark.slow
def test_map_has_the_answers_of_single_predictions(capsys):
    command = "--ranks 4 --parameters 350M --efficiency k.csv --slow 2:2 "
    command += '--set \'algorithm.kind=["allreduce-balanced","diloco"]\''
    status, out, _ = run(f"{command} --map slow=1:2,bandwidth=1G:1000G", capsys)
    rows = [
        re.findall(r"[a-z-]{6,}", line) for line in out.splitlines() if "bit/s " in line
    ]
    assert status == 0
    assert rows[:2] == [["allreduce", "allreduce-balanced"], ["diloco", "diloco"]]
    assert Path(re.search("figure: (.*)", out)[1]).is_file()


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("--ranks 4 --tokens 7", "'7' is not a number of tokens"),
        ("--ranks 512 --tokens 1M", "less than one global batch of 4.194M"),
        ("--ranks 512 --global-batch 256", "in tokens, not sequences"),
        ("--nodes 2 --gpus-per-node 8 --global-batch 160", "cannot share"),
        ("--ranks 4 --parameters 1B --active-parameters 2B", "exceed the model's 1B"),
        ("--ranks 4 --parameters 1B --trainable-parameters 2B", "exceed the model's"),
        ("--ranks 4 --active-parameters 2B", "need a total"),
        ("--ranks 4 --gpu-memory 40G", "give --nodes and --parameters"),
        ("--nodes 2 --parameters 1B --gpu-memory 24", "write 24G"),
        ("--ranks 4 --json k.csv", "would overwrite k.csv"),
        ("--ranks 512 --tokens 1,000,000", "1M tokens are less"),
        ("--ranks 4 --congestion 30", "is not TIME:SHARE"),
        ("--ranks 4 --script k.csv", "was not written by recommend"),
        ("--ranks 4 --script a.py --json a.py", "different files"),
        ("--ranks 4 --script a.py --map slow,ranks", "remove --map"),
        ("--ranks 4 --efficiency missing.csv", "missing.csv"),
        ("--ranks 4 --efficiency damaged.csv", "damaged.csv"),
        ("--ranks 4 --set algorithm.every=8", "name no algorithm"),
        ("--ranks 4 --set algorithm.kind=dilocco", "did you mean"),
        ("--nodes 1 --profile nvlink-efa --parameters 70B", "does not fit on 8 GPUs"),
        ("--nodes 8 --profile nvlink-efa --parameters 1T", "does not fit on 64 GPUs"),
    ],
)
def test_rejects_bad_input(arguments, said, capsys):
    Path("damaged.csv").write_text(FACTORS.replace("1.5", "many"))
    status, out, err = run(arguments, capsys)
    assert (status, out) == (2, "")
    assert said in err.splitlines()[-1]


@pytest.mark.slow
def test_reads_a_spreadsheet_and_names_rows_for_other_workers(capsys):
    text = (FACTORS + "sgp,2,1.1,1,1.2,0,1,1\n").replace(",", ";").replace(".", ",")
    Path("k.csv").write_text(text, encoding="utf-8-sig", newline="\r\n")
    command = "--ranks 4 --efficiency k.csv --set algorithm.kind=sgp --verbose"
    status, out, _ = run(command, capsys)
    assert status == 0
    assert "1.30 [1.20, 1.40]" in out
    assert "line 6: measured with fewer workers than 4" in " ".join(out.split())


@pytest.mark.slow
@pytest.mark.usefixtures("few_entrants")
def test_study_is_measured_but_not_trained(capsys):
    Path("mine.toml").write_text(SOFTMAX_STUDY.partition("[measure]")[0])
    command = "--ranks 4 --study mine.toml --tokens 1B --gradient-time 1 --slow 3:2"
    status, out, _ = run(
        f"{command} --model-bytes 1G --bandwidth 10M --global-batch 16K", capsys
    )
    assert status == 0
    assert "Only the size and gradient time of your workload are used" in out
    study = db.read_study(re.search(r"dsgd-bench efficiency (\S+)", out)[1])
    assert (study.trials[0].problem.kind, study.trials[0].slowdown.factor) == (
        "softmax",
        2,
    )


@pytest.mark.parametrize(("workers", "is_bound"), [(4, False), (64, True)])
def test_the_factor_of_a_harsher_run_is_shown_only_as_a_bound(workers, is_bound):
    Path("k.csv").write_text(FACTORS + f"localsgd,{workers},1.2,1.1,1.3,0,1,8\n")
    found = only("kind=localsgd", **SMALL, bandwidth=1e9, gradient_time=12.0)
    (record,) = (
        x for x in long_run.list_records(found) if x["algorithm"] == "localsgd"
    )
    assert record["is_recommended"]
    assert record["k_bound" if is_bound else "k"] == 1.2
    assert record["k" if is_bound else "k_bound"] is None
    verdict, shown = answer.describe_verdict(found), table.full_table(found)
    for mark in ("at most", "at least", "k \N{LESS-THAN OR EQUAL TO}1.2"):
        assert (mark in verdict) == is_bound, verdict
    assert ("k = 1.2" in verdict) != is_bound
    assert shown.count("\N{LESS-THAN OR EQUAL TO}") == 3 * is_bound  # time, price and k
    assert shown.count("\N{GREATER-THAN OR EQUAL TO}") == is_bound


@pytest.mark.parametrize(("bandwidth", "verb"), [(3.5e9, "Try"), (1e9, "Use")])
def test_a_plan_that_may_lose_is_only_to_be_tried(bandwidth, verb):
    model = {"parameters": "124M", "gradient_time": 0.25, "tokens": "2.5B"}
    forecast = only("kind=osgp", ranks=3, bandwidth=bandwidth, **model)
    assert (forecast.speedup(forecast.recommended).low < 1) == (verb == "Try")
    assert answer.describe_verdict(forecast).startswith(f"{verb} osgp")
