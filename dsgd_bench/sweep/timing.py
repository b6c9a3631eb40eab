"""The plan of ``--timing-only``, whose undisturbed runs choose the number formats."""

from collections.abc import Mapping, Sequence

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.trial import SlowdownSpec, Trial
from dsgd_bench.sweep.forms import group_by, identify_family
from dsgd_bench.sweep.stages import Batch, Purpose, Stage


def time_forms(trials: Sequence[Trial]) -> Stage[list[Trial]]:
    """Yield the batches of some timing trials, and return those that have run."""
    chosen = [trial for trial in trials if trial.slowdown.kind == "none"]
    slowed = [trial for trial in trials if trial.slowdown.kind != "none"]
    paces = {}
    if chosen and slowed:
        runs = yield Batch(Purpose.ANSWER, tuple(chosen))
        paces = {trial_id(x): run.pace for x, run in zip(chosen, runs, strict=True)}
    for family in group_by(slowed, lambda x: (identify_family(x), x.seed)):
        forms = [trial for trial in family if not trial.cell.is_plain_ddp]
        chosen += [trial for trial in family if trial.cell.is_plain_ddp]
        chosen += _choose_format(forms, paces) if forms else []
    yield Batch(Purpose.ANSWER, chosen, is_last=True)
    return chosen


def _choose_format(forms: list[Trial], paces: Mapping[str, float]) -> list[Trial]:
    """Return a form in the number format that was faster without the slowdown.

    Without such runs, all-reduce sends 16 bits, and a rival is timed in both formats.
    """
    healthy = SlowdownSpec(links=forms[0].slowdown.links)
    ids = [trial_id(structs.replace(trial, slowdown=healthy)) for trial in forms]
    if paces.keys() >= set(ids):
        return [forms[ids.index(min(ids, key=paces.__getitem__))]]
    if ALGORITHMS[forms[0].algorithm.kind].is_all_reduce:
        return [min(forms, key=lambda trial: trial.cell.is_wide)]
    return forms
