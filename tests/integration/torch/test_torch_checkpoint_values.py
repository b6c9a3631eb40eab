"""A value in a checkpoint either loads, or causes a warning when it is saved."""

import argparse
import collections
import datetime
import decimal
import fractions
import pickle
import random
import uuid
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

torch = pytest.importorskip("torch", reason="PyTorch is not installed")

from dsgd_bench.pytorch.checkpoints import files  # noqa: E402


@pytest.fixture(params=[True, False], ids=["mapped", "unmapped"])
def warned(request, monkeypatch):
    messages = []
    monkeypatch.setattr(files.world, "warn_once", messages.append)
    monkeypatch.setattr(files, "can_map", lambda _: request.param)
    return messages


def test_plain_data_comes_back(warned, tmp_path):
    values = [
        *(np.mean([0.5, 0.7]), np.float32(1), np.int64(2), np.True_, np.str_("a")),
        *(np.eye(2), np.zeros(0), np.array(["a"]), {1}, range(3), b"", 1j),
        *(torch.__version__, np.datetime64("2020"), datetime.time(1), slice(2)),
        *(decimal.Decimal(1), uuid.UUID(int=1), collections.deque([0.5], maxlen=9)),
        *(collections.defaultdict(kind, a=kind()) for kind in (list, dict, int, float)),
        random.Random(0).getstate(),
        np.random.RandomState(0).get_state(),
        np.random.default_rng(0).bit_generator.state,
        argparse.Namespace(lr=0.1, data=Path("images")),
        SimpleNamespace(day=datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)),
    ]
    with torch.serialization.safe_globals([argparse.Namespace]):
        allowed = set(torch.serialization.get_safe_globals())
        files.save_checkpoint([torch.ones(2), *values], tmp_path / "state.pt")
        _, *loaded = files.load_checkpoint(tmp_path / "state.pt")
        assert set(torch.serialization.get_safe_globals()) == allowed
    np.testing.assert_equal(loaded, values)
    assert list(map(type, loaded)) == list(map(type, values))
    assert repr(loaded) == repr(values)
    assert not warned


@pytest.mark.parametrize(
    ("value", "name"),
    [
        (fractions.Fraction(1, 2), "fractions.Fraction"),
        (collections.ChainMap({"a": 1}), "collections.ChainMap"),
        (np.array([None]), "ObjectDType"),
    ],
)
def test_any_other_value_is_named_when_it_is_saved(value, name, warned, tmp_path):
    files.save_checkpoint([torch.ones(2), value], path := tmp_path / "state.pt")
    assert [name in message for message in warned] == [True]
    with pytest.raises(pickle.UnpicklingError, match=name):
        files.load_checkpoint(path)
    assert files.load_checkpoint(path, weights_only=False)[1] == value
