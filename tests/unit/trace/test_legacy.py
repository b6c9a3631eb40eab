"""Conversion of the variables of older schemas; see also the stored traces' tests."""

import json

import h5py
import numpy as np
import pytest

from dsgd_bench.trace import legacy, merging, revision
from dsgd_bench.trace.reader import open_trace

WIDENED = {"workload_caveats": ["For DistributedOptimizer, call model.float()."]}


def test_maps_current_names_to_stored_names():
    names = legacy.stored_names(["replica_distance", "staleness", "unknown"], 1)
    assert names == {"consensus_distance": "replica_distance", "changes": "staleness"}


def test_fills_missing_variables_and_lists_exchange_pairs():
    steps = np.array([[1.0, 1.0], [1.0, np.nan]])
    arrays = dict.fromkeys(("start", "duration", "samples"), steps)
    arrays |= {"moment_time": np.zeros(3), "exchanges": np.array([[0, 5.0], [0, 0]])}
    legacy.add_missing_variables(arrays, 5, 2, "adpsgd")
    np.testing.assert_array_equal(arrays["dropped"], [[0, 0], [0, np.nan]])
    assert np.isnan(arrays["energy"]).all()
    pairs = [arrays[name].item() for name in ("pair_rank", "pair_partner", "exchanges")]
    assert pairs == [0, 1, 5]


def test_rejects_trace_without_step_times():
    with pytest.raises(ValueError, match="lacks the variable start"):
        legacy.add_missing_variables({}, 5, 2, "adpsgd")


@pytest.mark.parametrize(
    ("warning", "facts"),
    [
        ("The workload's samples differ between two readings with", (True, "")),
        ("For DistributedOptimizer, call model.float().", (False, "all")),
        ("Optimizer, convert its trainable parameters.", (False, "trainable")),
    ],
)
def test_facts_of_a_workload_are_recovered_from_its_warnings(warning, facts):
    provenance = {"workload_caveats": [warning]}
    legacy.add_workload_facts(provenance)
    assert (provenance["samples_vary"], provenance["widened_weights"]) == facts


@pytest.mark.parametrize(("schema", "widened"), [(19, "all"), (20, None)])
def test_only_an_older_trace_is_read_by_its_wording(schema, widened, finished_trial):
    path = finished_trial / "trace.h5"
    with h5py.File(path, "r+") as file:
        file.attrs["dsgd_schema_version"] = schema
        file.attrs["dsgd_provenance"] = json.dumps(WIDENED)
    assert open_trace(path).provenance.get("widened_weights") == widened


@pytest.mark.parametrize(("number", "widened"), [(6, "all"), (7, None)])
def test_older_shards_give_a_trace_with_the_facts(number, widened, finished_trial):
    shards, _ = merging.read_shards(finished_trial)
    shards[0].metadata["provenance"] = WIDENED | {revision.KEY: number}
    path = merging.write_trace(finished_trial, shards)
    assert open_trace(path).provenance.get("widened_weights") == widened
