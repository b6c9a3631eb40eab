"""An option: one way to train, with its hours at every accumulation."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from statistics import fmean
from typing import NamedTuple, Self

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.config.standard.benchmark_forms import DELAYED_ROW, FORMS, AlgorithmForm
from dsgd_bench.config.training_call import can_shift_work
from dsgd_bench.tools.standard.advice.assumptions import Assumptions
from dsgd_bench.tools.standard.advice.deployment import AS_MEASURED, Deployment
from dsgd_bench.tools.standard.advice.grid import GridEntry, Objection
from dsgd_bench.tools.standard.hours import law
from dsgd_bench.tools.standard.hours.batch_curve import BatchCurve, CurvePoint
from dsgd_bench.tools.standard.hours.prediction import compute_hours
from dsgd_bench.tools.standard.hours.targets import Target

REMEDY_ERROR = 1.1
"""Factor by which the derived throughput of a remedy may differ from a run of it."""

MAX_STEP_RATIO = 1.03
"""Mean steps of the workers, over the slowest one's, up to which they keep pace."""


@dataclass(frozen=True)
class Option:
    """A form under one condition, in one deployment.

    Attributes
    ----------
    measured : tuple of GridEntry
        The measurements on which the curve rests.
    handicap : float
        Ratio of hours by which it must beat the other options of its row.
    is_verified : bool
        False for an added algorithm whose staleness no trial has measured.
    round_seconds : float
        For a form that was omitted, the time of its traffic at the rate of the links.
    """

    form: AlgorithmForm
    curve: BatchCurve
    measured: tuple[GridEntry, ...] = ()
    deployment: Deployment = AS_MEASURED
    handicap: float = 1.0
    is_verified: bool = True
    facts: Algorithm | None = None
    round_seconds: float = 0.0

    def derive(
        self, form: AlgorithmForm, curve: BatchCurve, deployment: Deployment
    ) -> Self:
        """Return a variant that has not run, and shares the scatter of these runs."""
        runs = tuple(replace(entry, config=None) for entry in self.measured)
        return replace(
            self, form=form, curve=curve, measured=runs, deployment=deployment
        )

    def find_objection(self, target: Target) -> Objection | None:
        """Return the reason why it cannot be advised, if there is one."""
        needs_sgd = self.facts is not None and self.facts.optimizers != "any"
        if target.uses_adam and needs_sgd:
            return Objection.NEEDS_SGD
        return None if self.is_verified else Objection.UNVERIFIED

    def assess(self, point: CurvePoint, target: Target) -> GridEntry:
        """Return the entry of a point, with the runs of the nearest measurement."""
        nearest = min(
            self.measured,
            key=lambda entry: abs(entry.accumulation - point.accumulation),
            default=GridEntry(self.form, 0.0),
        )
        model = self.curve.model
        batch = point.accumulation * self.curve.batch
        regime = model.workers, point.unseen, point.spread
        cautious = self._find_cautious_factor(point, target)
        factor = point.factor._replace(high=max(point.factor.high, cautious))
        value, low, high = compute_hours(target, factor, point.rate)
        error = REMEDY_ERROR if point.is_derived and self.deployment.remedy else 1.0
        return GridEntry(
            self.form,
            point.rate if point.is_derived else nearest.rate,
            nearest.config,
            factor=factor,
            cost=Interval(value, low / error, high * error),
            runs=nearest.runs or nearest.all_runs,
            remark=law.describe_extrapolation(
                *regime, batch=batch, critical_batch=target.critical_batch
            ),
            accumulation=point.accumulation,
            global_batch=point.global_batch,
            ranks_per_worker=model.ranks_per_worker,
            is_derived=point.is_derived,
            unseen=point.unseen,
            spread=point.spread,
            delay_risk=cautious / factor.value,
            objection=self.find_objection(target),
            deployment=self.deployment,
            workers=model.workers,
            has_unequal_shares=self._has_unequal_shares(nearest),
            facts=self.facts,
            target=target,
        )

    def _find_cautious_factor(self, point: CurvePoint, target: Target) -> float:
        """Return the sample factor if late gradients do much harm."""
        workers, unseen = self.curve.model.workers, point.unseen
        if has_late_momentum(self.form, target):
            unseen += workers
        elif self.curve.least_late is None:
            return point.factor.value
        share = point.accumulation * self.curve.batch / target.critical_batch
        regime = workers, unseen, point.spread, share
        return law.evaluate_law(law.CAUTIOUS_CALIBRATION, *regime).value

    def _has_unequal_shares(self, nearest: GridEntry) -> bool:
        """Return whether the same number of samples on all ranks would take longer."""
        if not (self.facts and can_shift_work(self.facts)):
            return False
        model = self.curve.model
        is_slowed = self.curve.slowdown.kind != "none" or model.delays
        if is_slowed or model.paces or model.fast_transfer < 1.0 or model.balances:
            return True
        for run in nearest.all_runs:
            steps = run.times.steps_per_rank[: model.workers]
            # The end of a trial can cost any worker one step.
            if steps and fmean(steps) > MAX_STEP_RATIO * (min(steps) + 1):
                return True
        return False


def has_late_momentum(form: AlgorithmForm, target: Target) -> bool:
    """Return whether it is OD-SGD under SGD, whose momentum acts a whole step late.

    Marked gradients have no momentum, so their statistics do not show that delay.
    """
    is_odsgd = any(own.kind == form.kind for own in FORMS if own.row == DELAYED_ROW)
    return is_odsgd and not target.uses_adam


class Choice(NamedTuple):
    """An option at its best accumulation, and the hours by which it is chosen."""

    option: Option
    point: CurvePoint
    hours: float


def choose_options(
    options: Iterable[Option], assumptions: Assumptions
) -> dict[str, Choice]:
    """Return the best option of each row; one that cannot be advised comes last."""
    target = assumptions.target

    def precedence(choice: Choice) -> tuple[bool, float]:
        return choice.option.find_objection(target) is not None, choice.hours

    best: dict[str, Choice] = {}
    for option in options:
        curve = option.curve
        if assumptions.update_scale != 1.0:
            update = assumptions.update_scale * curve.model.update
            curve = curve.with_costs(update=update)
        point = curve.find_best(target)
        choice = Choice(option, point, option.handicap * point.weighted_hours)
        row = option.form.row
        best[row] = min(best.get(row, choice), choice, key=precedence)
    return best


def assess_rows(
    options: Iterable[Option], assumptions: Assumptions
) -> dict[str, GridEntry]:
    """Return each row in its best option and accumulation."""
    return {
        row: choice.option.assess(choice.point, assumptions.target)
        for row, choice in choose_options(options, assumptions).items()
    }
