"""Sources of sample factors, their order, and the regimes in which entries apply."""

import csv
import json
import math
import random

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import loader
from dsgd_bench.tools.recommender.prediction.formats import format_interval
from dsgd_bench.tools.sample_factors import published
from dsgd_bench.tools.sample_factors.efficiency_file import read_efficiency_file
from dsgd_bench.tools.sample_factors.entries import make_entry
from dsgd_bench.tools.sample_factors.evidence import EXACT, Evidence
from dsgd_bench.tools.sample_factors.factor import Factor, Source, Unknown
from dsgd_bench.tools.sample_factors.reference import ReferenceTable
from dsgd_bench.tools.sample_factors.regime import Regime
from dsgd_bench.tools.sample_factors.runs import run_to_end
from dsgd_bench.tools.tuning.backends import SimulatorBackend
from tests.support.studies.efficiency_studies import simulated_trial, write_plugins

HEADER = "algorithm,workers,sample_factor,sample_factor_low,sample_factor_high\n"


def row(algorithm, k, workers=8, settings=None, **cells):
    """Return a row whose interval is k divided and multiplied by 1.1."""
    period = (settings or {}).get("every", 1)
    return {
        "algorithm": algorithm,
        "workers": workers,
        "sample_factor": k,
        "sample_factor_low": k and k / 1.1,
        "sample_factor_high": k and k * 1.1,
        "status": "measured",
        "period": period,
        "gradients_per_exchange": period,
        "staleness": 0,
        "compression_ratio": 1,
        "settings": json.dumps(settings or {}),
        "rule": "",
        "dsgd_format": 1,
    } | cells


def diverged(algorithm, **arguments):
    regime = ("period", "gradients_per_exchange", "staleness", "compression_ratio")
    return row(
        algorithm, "", status="diverged", **dict.fromkeys(regime, ""), **arguments
    )


def write(path, *rows, **dialect):
    with path.open("w", newline="") as file:
        writer = csv.DictWriter(file, rows[0], **dialect)
        writer.writeheader()
        writer.writerows(rows)
    return path


@pytest.fixture
def own(tmp_path):
    """Return a function from the rows of a user's file to the evidence."""
    return lambda *rows: Evidence(
        [write(tmp_path / "k.csv", *rows)], reference=tmp_path
    )


def ask(evidence, kind, workers=8, settings=None, **regime):
    period = (settings or {}).get("every", 1)
    regime = {"gradients": period, "staleness": 0, "ratio": 1} | regime
    shown = Regime(
        period, 1 / regime["gradients"], regime["staleness"], regime["ratio"]
    )
    return evidence.factor(kind, settings or {}, workers, shown)


def numbers(factor):
    return pytest.approx((factor.low, factor.value, factor.high))


def test_exact_algorithms_reach_the_loss_of_allreduce_with_adam(tmp_path):
    evidence, losses = Evidence(reference=tmp_path), {}
    for kind, algorithm in ALGORITHMS.items():
        settings = {"codec": "none"} if "codec" in algorithm.settings else {}
        if evidence.is_exact(kind, settings):
            trial = simulated_trial(
                algorithm={"kind": kind} | settings,
                study={"ranks": 2 + algorithm.servers({}, 3), "budget": {"steps": 16}},
                optimizer={"kind": "adamw", "lr": 0.05},
                tune={"fixed": []},
            )
            losses[kind] = run_to_end(SimulatorBackend(), trial, ()).loss
    assert len(losses) == 6
    assert losses == pytest.approx(dict.fromkeys(losses, losses["allreduce"]), 1e-4)


def test_a_codec_is_exact_only_in_the_precision_of_the_baseline(tmp_path):
    for precision in ("fp32", "bfloat16", "fp16"):
        evidence = Evidence(precision=precision, reference=tmp_path)
        for codec in ("bfloat16", "fp16", "int4", "topk"):
            factor = ask(evidence, "allreduce-compressed", 8, {"codec": codec})
            assert factor == (
                EXACT if codec == precision else Unknown("never measured")
            )
        assert not evidence.is_exact("localsgd", {"every": 1})


def test_sources_count_in_their_order(tmp_path, own):
    table = [
        row("diloco", 3, settings={"every": 30, "codec": c}) for c in ("none", "sign")
    ]
    write(tmp_path / "reference.csv", *table)
    evidence = own(row("allreduce", 2), row("diloco", 0.9, settings={"every": 30}))
    assert ask(evidence, "allreduce") == EXACT
    assert ask(evidence, "diloco", 8, {"every": 30}).value == 0.9
    assert ask(evidence, "diloco", 8, {"every": 100}).source == Source.PUBLISHED
    signs = ask(evidence, "diloco", 8, {"every": 30, "codec": "sign"})
    assert signs.source == Source.REFERENCE
    assert "line 2: not used: the same updates" in evidence.notes(8)[0]


def test_an_entry_applies_only_in_its_regime(own):
    measured = {"staleness": 7, "gradients_per_exchange": 2}
    evidence = own(
        row("dasgd", 2, **measured), row("powersgd", 1.3, compression_ratio=12)
    )
    near = ask(evidence, "dasgd", 10, staleness=8.9, gradients=2.4)
    assert numbers(near) == (2 / 1.1, 2, 2.2)
    assert numbers(ask(evidence, "dasgd", 4, staleness=3)) == (1, 2, 2.2)
    assert ask(evidence, "powersgd", 8, {"r": 512}, ratio=12).value == 1.3
    assert [
        ask(evidence, "dasgd", 16).reason,
        ask(evidence, "dasgd", staleness=40).reason,
        ask(evidence, "dasgd", gradients=30).reason,
        ask(evidence, "dasgd", gradients=math.inf).reason,
        ask(evidence, "dasgd", 8, {"every": 2}).reason,
        ask(evidence, "powersgd", ratio=1400).reason,
        ask(evidence, "powersgd", 8, {"by_layer": False}, ratio=12).reason,
    ] == [
        "measured up to 8 workers, here 16",
        "measured up to a staleness of 7, here 40",
        "measured up to 2 gradients per exchange, here 30",
        "its workers complete no exchange here",
        "measured up to a period of 1, here 2",
        "measured up to 12-fold compression, here 1,400-fold",
        "measured with by_layer = True, here False",
    ]


def test_interpolation_reproduces_a_power_law(own):
    evidence = own(*(row("adpsgd", n**0.2, n, staleness=n - 1) for n in (2, 8, 32)))
    for workers in (4, 16):
        k = workers**0.2
        factor = ask(evidence, "adpsgd", workers, staleness=workers - 1)
        assert numbers(factor) == (k / 1.1, k, k * 1.1)
    off_line = ask(evidence, "adpsgd", 8, staleness=25)
    assert (off_line.low, off_line.high) == pytest.approx((8**0.2 / 1.1, 2.2))
    assert "graph" in ask(evidence, "adpsgd", 8, {"graph": "ring"}).reason


def test_the_factor_of_a_harsher_run_is_only_a_bound(own):
    evidence = own(*(row("adpsgd", n / 4, n, staleness=n - 1) for n in (8, 32)))
    milder, between = (ask(evidence, "adpsgd", n, staleness=n - 1) for n in (2, 16))
    assert (milder.is_bound, between.is_bound) == (True, False)
    assert format_interval(milder).startswith("\N{LESS-THAN OR EQUAL TO}2")


def test_other_upper_bounds_are_no_estimates_either(own):
    below = row("adpsgd", 2, staleness=7, status="below", sample_factor_low=0)
    assert ask(own(below), "adpsgd", staleness=7).is_bound
    shortest = min(run.period for run in published.published_runs())
    for period, is_bound in ((shortest // 2, True), (shortest, False)):
        factor = ask(own(below), "diloco", 4, {"every": period})
        assert (factor.source, factor.is_bound) == (Source.PUBLISHED, is_bound)


def test_no_factor_is_given_beyond_all_entries_and_intervals_hold_a_monotone_law(own):
    def law(workers, period):
        return 1 + 0.05 * math.log(workers) * math.log(2 * period)

    draw = random.Random(0)
    grid = [(2**i, 2**j) for i in range(1, 7) for j in range(7)]
    for _ in range(10):
        known = draw.sample(grid, 4)
        evidence = own(*(row("localsgd", law(n, h), n, {"every": h}) for n, h in known))
        for workers, period in grid:
            factor = ask(evidence, "localsgd", workers, {"every": period})
            covered = any(workers <= n and period <= h for n, h in known)
            assert isinstance(factor, Factor) == covered
            if covered:
                assert factor.low <= law(workers, period) <= factor.high
                assert factor.low <= factor.value <= factor.high


def test_repeated_entries_share_an_interval(own):
    evidence = own(row("adpsgd", 1.2, staleness=7), row("adpsgd", 2.7, staleness=6.9))
    assert numbers(ask(evidence, "adpsgd", staleness=7)) == (1.2 / 1.1, 1.8, 2.97)


def test_bounds_and_divergence_never_become_a_ranked_factor(own):
    above = {"status": "above", "sample_factor_low": 64, "sample_factor_high": "inf"}
    below = {"status": "below", "sample_factor_low": 0, "sample_factor_high": 0.5}
    evidence = own(
        diverged("diloco", settings={"every": 100}),
        diverged("asgd"),
        row("localsgd", "", settings={"every": 8}, **above),
        row("sgp", "", **below),
        row("dpsgd", 2, sample_factor_high="inf"),
        row("dsgt", 1, sample_factor_low=0, sample_factor_high=2),
        row("qgm", "", status="failed"),
    )
    for every in (100, 250):
        assert ask(evidence, "diloco", 8, {"every": every}).at_least == math.inf
    assert ask(evidence, "diloco", 8, {"every": 30}).source == Source.PUBLISHED
    assert ask(evidence, "asgd", staleness=7) == Unknown("diverged with 8 workers")
    assert ask(evidence, "localsgd", 16, {"every": 8}).at_least == 64
    assert ask(evidence, "localsgd", 2, {"every": 8}).at_least == 0
    assert ask(evidence, "dpsgd").at_least == pytest.approx(2 / 1.1)
    assert numbers(ask(evidence, "sgp")) == (0.5, 0.5, 0.5)
    assert numbers(ask(evidence, "sgp", 2)) == (1, 1, 1)
    assert numbers(ask(evidence, "dsgt")) == (0.5, 1, 2)
    assert ask(evidence, "qgm") == Unknown("never measured")
    assert evidence.settings_for("localsgd", 8) == []


def test_rows_of_other_rules_and_worker_counts_get_a_note(own):
    evidence = own(
        row("osgp", 1.2, rule=1),
        row("dpsgd-atc", 1.2, rule=7),
        row("dpsgd", 1.2, 32),
        row("dsgt", 1.2, 2),
        row(
            "localsgd",
            1.2,
            settings={"every": "often"},
            period=1,
            gradients_per_exchange=1,
        ),
        row("adpsgd", 1.2),
    )
    assert ask(evidence, "osgp", 8, {"split_first": True}).value == 1.2
    for kind in ("osgp", "dpsgd-atc", "dsgt", "localsgd"):
        assert isinstance(ask(evidence, kind), Unknown)
    words = ("split_first", "rule 7", "more workers", "fewer workers", "cannot be")
    for line, (note, word) in enumerate(zip(evidence.notes(8), words, strict=True), 2):
        assert f"k.csv, line {line}: " in note
        assert word in note


def test_a_file_with_five_columns_holds_for_the_defaults(tmp_path):
    path = tmp_path / "k.csv"
    path.write_text(HEADER + "powersgd,8,1.2,1.1,1.3\nDASGD,8,2,1.5,3\n")
    evidence = Evidence([path], reference=tmp_path)
    assert ask(evidence, "powersgd", ratio=300).value == 1.2
    assert ask(evidence, "dasgd", staleness=9).value == 2
    assert isinstance(ask(evidence, "powersgd", 8, {"r": 1}, ratio=900), Unknown)
    assert isinstance(ask(evidence, "dasgd", gradients=40), Unknown)
    assert "lines 2, 3: the regime is not stated" in evidence.notes(8)[0]


def test_a_row_applies_to_the_plugin_of_its_name(tmp_path, own):
    copy, half = map(loader.pin, write_plugins(tmp_path))
    evidence = own(row("half", 2))
    assert ask(evidence, half).value == 2
    assert evidence.settings_for(half, 8) == [{}]
    assert ask(evidence, copy) == Unknown("never measured")
    assert "not built in" in evidence.notes(8)[0]


def test_offered_settings_are_the_measured_ones(own):
    evidence = own(
        row("powersgd", 1.3, settings={"r": 2}, compression_ratio=10),
        row("localsgd", 2, 8, {"every": 30}),
        row("localsgd", 3, 32, {"every": 30}),
        row("localsgd", 1.1, 2, {"every": 4}),
        row("allreduce-compressed", 1.1, settings={"codec": "int4"}),
    )
    assert evidence.settings_for("powersgd", 8, rank_one_ratio=3000) == [{"r": 300}]
    assert evidence.settings_for("localsgd", 8) == [{"every": 30}]
    assert evidence.settings_for("localsgd", 64) == []
    assert evidence.settings_for("allreduce", 64) == [{}]
    assert evidence.settings_for("allreduce-compressed", 4) == [{"codec": "int4"}]


def test_reference_entries_are_widened_by_the_measured_error(tmp_path):
    fitted = published.fit_runs(published.published_runs()).factor(8, 30)
    diloco = row("diloco", fitted**2, settings={"every": 30})  # a relative error of 1/2
    others = row("dpsgd-atc", 4), row("dpsgd", 0.9), diverged("dsgt")
    write(tmp_path / "reference.csv", diloco, *others)
    evidence = Evidence(reference=tmp_path)
    assert numbers(ask(evidence, "dpsgd-atc")) == (4 / 1.1 / 2, 4, 4.4 * 2)
    assert numbers(ask(evidence, "dpsgd")) == (1, 1, 1.25**0.5)
    assert ask(evidence, "dsgt") == Unknown("diverged with 8 workers")
    write(
        tmp_path / "reference-large.csv", row("dpsgd-atc", 4**1.75), row("dpsgd", 9, 2)
    )
    assert ReferenceTable(tmp_path).relative_error == pytest.approx(0.75)


def test_every_shipped_row_is_usable_by_this_version():
    for path in published.DATA.glob("reference*.csv"):
        for each in read_efficiency_file(path):
            assert make_entry(ALGORITHMS[each.algorithm], each).point.workers > 1
    assert ask(Evidence(), "allreduce") == EXACT


def test_a_spreadsheet_export_gives_the_same_rows(tmp_path):
    rows = [
        row("diloco", 1.25, settings={"every": 30, "outer_lr": 0.7}),
        row("independent", 4.5, gradients_per_exchange=math.inf),
    ]
    path = write(tmp_path / "k.csv", *rows)
    expected = read_efficiency_file(path)
    local = [
        {k: str(v).replace(".", ",") if type(v) is float else v for k, v in r.items()}
        for r in rows
    ]
    for separator, encoding in ((";", "utf-8-sig"), ("\t", "utf-8")):
        text = write(path, *local, delimiter=separator).read_text()
        path.write_text(text + separator * 12 + "\n", encoding, newline="\r\n")
        assert read_efficiency_file(path) == expected


@pytest.mark.parametrize("separator", ",;\t")
@pytest.mark.parametrize("mark", ".,")
@pytest.mark.parametrize("steps", ["60", "60.0", "60.000", "6E+01"])
def test_a_row_of_four_digit_factors_is_read_again(tmp_path, separator, mark, steps):
    numbers = {"sample_factor_low": "1.075", "sample_factor_high": "2.054"}
    cells = row("sgp", 1.693, steps=steps, **numbers)
    local = {name: str(value).replace(".", mark) for name, value in cells.items()}
    (found,) = read_efficiency_file(write(tmp_path / "k", local, delimiter=separator))
    assert (found.value, found.low, found.high) == (1.693, 1.075, 2.054)
    assert found.steps == 60


def test_no_column_is_ignored_silently(own):
    for name in ("codec", "Every", "algorithm.codec"):
        with pytest.raises(ConfigError, match=f'"{name.lower()}".* column settings'):
            own(row("diloco", 1.1, **{name: "x"}))
    with pytest.raises(ConfigError, match='"many" at line 2 in column steps'):
        own(row("sgp", 1.1, steps="many"))
    notes = own(row("sgp", 1.1, network="b")).notes(8)
    assert 'column "network" is ignored' in " ".join(notes)


def test_a_damaged_file_gets_one_line_that_names_the_fault(tmp_path):
    path = tmp_path / "k.csv"
    whole = write(path, row("sgp", 1.5)).read_text()
    for text, fault in (
        ("", "is empty"),
        (HEADER, "no rows"),
        ("algorithm,workers,sample_factor\nsgp,8,1.2", "no column sample_factor_low"),
        (HEADER + "sgp,8,1.2,1.3,1.4", "line 2: the factor 1.2 is outside"),
        (HEADER + "sgp,8,1.2,,1.4", "sample_factor_low is empty"),
        (HEADER + "sgp,8,0,0,1.4", "sample_factor is 0"),
        (HEADER + "sgp,8,-1,1,1.4", "out of range"),
        (HEADER + "sgp,8,nan,1,1.4", "line 2 in column sample_factor"),
        (HEADER + "sgp,8,#REF!,1,1.4", "line 2 in column sample_factor"),
        (HEADER + "sgp,8.5,1.2,1,1.4", "column workers"),
        (whole[:-8], "cut off"),
        (whole.replace("measured", "guessed"), "the status is 'guessed'"),
        (whole.replace("{}", "{"), "not a JSON object"),
        (whole[:-2] + "2", "update dsgd-bench"),
        (whole + whole.splitlines()[-1][:-1] + "2", "this row if it holds totals"),
    ):
        path.write_text(text)
        with pytest.raises(ConfigError, match=fault) as error:
            Evidence([path])
        assert str(error.value).startswith(str(path))
        assert "\n" not in str(error.value)
    with pytest.raises(ConfigError, match=r"absent\.csv"):
        Evidence([tmp_path / "absent.csv"])


def test_unknown_factor_keeps_the_highest_milder_one(own):
    evidence = own(*(row("localsgd", h / 4, 8, {"every": h}) for h in (8, 32)))
    assert ask(evidence, "localsgd", 8, {"every": 100}).milder == 8
    assert ask(evidence, "localsgd", 16, {"every": 8}).milder == 2
    assert ask(evidence, "localsgd", 2, {"every": 100}).milder == 0


@pytest.mark.parametrize(
    ("steps", "period", "is_short"),
    [("1,500", 500, True), (40, 1, True), (500, 50, False), ("1.500", 1, False)],
)
def test_short_measurement_gets_a_note(own, steps, period, is_short):
    evidence = own(row("localsgd", 2, 8, {"every": period}, steps=steps))
    assert (f"only {steps} steps" in " ".join(evidence.notes(8))) == is_short


def test_a_partner_choice_is_its_own_method(own):
    matching = {"partner": "matching"}
    evidence = own(row("adpsgd", 1.2, staleness=7))
    assert "partner" in ask(evidence, "adpsgd", 8, matching, staleness=7).reason
    assert matching in Evidence().settings_for("adpsgd", 8)
