"""The ``--rerun-legacy`` option."""

from pathlib import Path

import pytest

from dsgd_bench import cli
from dsgd_bench.cli.rerun_option import set_aside_legacy
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.reuse import legacy_trials


@pytest.mark.parametrize("flags", [[], ["--rerun-legacy"]])
def test_legacy_trials_are_moved_only_on_request(monkeypatch, flags):
    calls = []
    monkeypatch.setattr(
        legacy_trials, "move_to_superseded", lambda *args: calls.append(args)
    )
    study = Study("empty", Path(), ())
    set_aside_legacy(study, cli.parser("run").parse_args(["run", "x.toml", *flags]))
    assert calls == ([(study, Path("results"))] if flags else [])
