"""The rows of a sweep as 0.8.0 named them, before forms and searched budgets."""

from collections.abc import Sequence
from dataclasses import replace

from msgspec import structs

from dsgd_bench.analysis.labels import PARAMETERS_KEY
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.config.rivals.shipped_searches import EPOCHS
from dsgd_bench.spec.own_batch import ACCUMULATION


def list_plain_rows(rows: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the rows without large messages or their own accumulation.

    A FOM name holds the settings that vary in a study, so the further rows and the
    searched budgets would rename these.
    """
    plain = []
    for row in rows:
        trial, record = row.trial, row.trial.tuning
        if PARAMETERS_KEY in trial.factors or ACCUMULATION in trial.settings:
            continue
        if record and EPOCHS in record.chosen and EPOCHS in record.default:
            chosen = {key: x for key, x in record.chosen.items() if key != EPOCHS}
            factors = {**trial.factors, EPOCHS: record.default[EPOCHS]}
            tuning = structs.replace(record, chosen=chosen)
            trial = replace(trial, factors=factors, tuning=tuning)
        plain.append(replace(row, trial=trial))
    return plain
