"""The search for the lowest final loss."""

from types import SimpleNamespace

from dsgd_bench.spec.search_space import Log
from dsgd_bench.tools.sample_factors import measurement, runs
from dsgd_bench.tools.tuning.search import LR, Search


def train(_trainer, settings, _seed, rival=()):
    """Large rates lead for two thirds of the run, and then blow up to a finite loss."""
    lr, history = settings[LR], [2.3]
    for k in range(1, runs.INTERVALS + 1):
        is_unstable = lr > 0.03 and 3 * k > 2 * runs.INTERVALS
        history.append(300 * lr if is_unstable else 0.5 + 1.8 / (1 + 100 * lr**2 * k))
        if runs.is_hopeless(rival, 0, history):
            return SimpleNamespace(loss=None, history=history)
    return SimpleNamespace(loss=history[-1], history=history)


def test_a_run_that_blows_up_late_does_not_stop_the_smaller_rates(monkeypatch):
    monkeypatch.setattr(measurement._Trainer, "_run", train)
    trainer = measurement._Trainer.__new__(measurement._Trainer)
    trainer._tuner = SimpleNamespace(options=SimpleNamespace(seeds=1), first_seed=0)
    trainer.best = []
    search = Search({LR: Log(1e-3, 1.0)}, trainer.compete, 6, 1, measurement.STRIDE)
    assert search.run([{LR: 0.1}]).settings[LR] <= 0.03
    assert trainer.best[0].loss < 2.3
