"""Checks that the stored loop states and sampler states resume."""

import itertools
import tempfile
from pathlib import Path

import torch

from dsgd_bench.pytorch import get_rank, get_world_size, load_checkpoint
from dsgd_bench.pytorch.job import world
from tests.integration.compat import checkpoint_files, loop_states, sampler_states
from tests.integration.compat.released_data import unpack
from tests.integration.torch.ranks import rank_checks

SAMPLER_RELEASES = "32a2772e", "0.4.0"


def load_ranks(name):
    """Return the content of each rank's file in a fixture."""
    with tempfile.TemporaryDirectory() as folder:
        paths = sorted(unpack(name, Path(folder)).glob("rank-*.pt"))
        return [torch.load(path, weights_only=True) for path in paths]


def later_states_resume():
    resume_states("loop-states-7fa615a9", loop_states.LATER_CASES)
    resume_states("loop-states-0.11.0", loop_states.CASES)


def resume_states(fixture, cases):
    stored = load_ranks(fixture)[get_rank()]
    assert stored.keys() == cases.keys()
    for case, (state, expected) in stored.items():
        last_saved, result = loop_states.train(case, state)
        assert last_saved is state, f"{case} has repeated the steps before the state"
        assert result.isfinite().all(), case
        if case not in loop_states.UNORDERED:
            torch.testing.assert_close(result, expected, rtol=0, atol=1e-12, msg=case)


def checkpoint_files_resume():
    with tempfile.TemporaryDirectory() as folder:
        stored = unpack("15304ff8-files", Path(folder))
        models = torch.load(stored / "models.pt", weights_only=True)
        for case in checkpoint_files.CASES:
            for name in (f"rank-{get_rank()}", "gathered"):
                state = load_checkpoint(stored / f"{name}-{case}.pt")
                last_saved, result = loop_states.train(case, state)
                assert last_saved is state, f"{name}-{case} has repeated steps"
                if get_rank() == 0:
                    torch.testing.assert_close(result, models[case], rtol=0, atol=1e-12)


def resume_sampler_states(form, release):
    """Resume every case: each epoch has every sample once, and the schedule goes on."""
    stored = load_ranks(f"sampler-states-{release}")
    every_sample = itertools.product(
        range(sampler_states.EPOCHS), range(sampler_states.SAMPLES)
    )
    expected_samples = list(every_sample)
    for case in sampler_states.CASES:
        checkpoint, expected = stored[get_rank() if form == "state" else 0][case]
        _, result, rate, visited = sampler_states.train(case, checkpoint, form)
        before = [each[case][0]["visited"] for each in stored]
        samples = itertools.chain(*before, *world.connect().gather(visited))
        assert sorted(samples) == expected_samples, case
        assert result.isfinite().all(), case
        assert rate == 0.04 * 0.5 ** len(sampler_states.MILESTONES), case
        if get_world_size() == len(stored) and case not in sampler_states.UNORDERED:
            torch.testing.assert_close(result, expected, rtol=0, atol=1e-12)


def sampler_states_resume():
    for release in SAMPLER_RELEASES:
        resume_sampler_states("state", release)


def gathered_sampler_states_resume():
    for release in SAMPLER_RELEASES:
        resume_sampler_states("gathered", release)


if __name__ == "__main__":
    rank_checks.main(globals())
