"""Timeline export: slices fill each step, and arrows show which rank was awaited."""

import json

import numpy as np
import pytest

from dsgd_bench.analysis.metrics.run_record import SPANS
from dsgd_bench.tools.timeline import timeline_json
from tests.support.runs import synthetic

STEPS, MICRO = 10, 1e6


@pytest.fixture(scope="module")
def straggler_trace():
    return synthetic.make_trace(
        synthetic.make_trial("allreduce", factor=10.0), moments=20
    )


@pytest.fixture(scope="module")
def events(straggler_trace):
    return json.loads(timeline_json(straggler_trace, STEPS))["traceEvents"]


def slices_of(events, rank):
    return [e for e in events if e["ph"] == "X" and e["tid"] == rank]


def test_time_categories_fill_a_step_in_sequence(straggler_trace, events):
    for rank in range(straggler_trace.trial.ranks):
        parts = dict.fromkeys(SPANS, 0.0)
        inside = []
        for event in slices_of(events, rank):
            if event["name"].startswith("step"):
                inside = [event["ts"], event["ts"] + event["dur"]]
                continue
            assert inside[0] - 0.01 <= event["ts"]
            assert event["ts"] + event["dur"] <= inside[1] + 0.01
            inside[0] = event["ts"] + event["dur"]
            parts[event["name"]] += event["dur"]
        for name, spent in parts.items():
            assert spent == pytest.approx(
                straggler_trace[name][rank, :STEPS].sum() * MICRO, abs=1
            )


@pytest.mark.parametrize("offset", [0.0, -0.3, 86400.0])
@pytest.mark.parametrize("drift", [0.0, 1e-4])
def test_slices_nest_exactly_in_nanoseconds(offset, drift):
    """Perfetto drops unnested slices; clock corrections can make steps overlap."""
    toy = synthetic.make_trace(
        synthetic.make_trial("allreduce", factor=3.0), noise=np.pi / 10
    )
    toy.arrays["start"] = toy["start"] * (1 - drift) + offset
    events = json.loads(timeline_json(toy, 1000))["traceEvents"]
    for rank in range(toy.trial.ranks):
        step_end = part_end = -np.inf
        for event in slices_of(events, rank):
            begin = round(event["ts"] * 1000)
            end = begin + round(event["dur"] * 1000)
            if event["name"].startswith("step"):
                assert step_end <= begin < end
                step_end, part_end = end, begin
            else:
                assert part_end <= begin < end <= step_end
                part_end = end
        assert step_end > 0


def test_only_the_first_steps_are_written(events):
    names = [e["name"] for e in slices_of(events, 0) if e["name"].startswith("step")]
    assert names == [f"step {number}" for number in range(STEPS)]


def test_flow_events_start_at_the_awaited_rank(straggler_trace, events):
    begins = {e["id"]: e for e in events if e["ph"] == "s"}
    ends = {e["id"]: e for e in events if e["ph"] == "f"}
    assert begins.keys() == ends.keys()
    assert {e["tid"] for e in begins.values()} == {0}  # the straggler
    assert {e["tid"] for e in ends.values()} == {1, 2, 3}
    assert all(begins[number]["ts"] == ends[number]["ts"] for number in ends)


def test_loss_counter_decreases(events):
    losses = [e["args"]["value"] for e in events if e["name"] == "loss_of_mean"]
    assert len(losses) > 1
    assert losses == sorted(losses, reverse=True)


def test_command_writes_the_file_and_reports_omitted_steps(
    straggler_trace, tmp_path, command, capsys
):
    folder = synthetic.save(straggler_trace, tmp_path / "study")
    out = tmp_path / "new" / "timeline.json"
    status, errors = command(
        "timeline", folder / "trace.h5", "--steps", 3, "--out", out
    )
    assert (status, errors) == (0, "")
    assert len(json.loads(out.read_text())["traceEvents"]) > 0
    status, errors = command("timeline", tmp_path / "none.h5")
    assert status == 2
    assert "none.h5" in errors
