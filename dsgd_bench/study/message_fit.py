"""The forms and conditions of a model that is larger than ``[large_messages]``."""

from dsgd_bench.config import read_study
from dsgd_bench.config.cells import conditions, forms, protocols, resolve
from dsgd_bench.spec.trial import Study


def fit_to_model(study: Study) -> Study:
    """Return the study itself, unless its model exceeds ``large_messages.parameters``.

    Raises
    ------
    ConfigError
        If a problem cannot be built.
    """
    options = conditions.read_options(study.tables)
    if not options or resolve.read_sources(study.tables, study.path.parent).is_searched:
        return study
    if conditions.read_further(study.tables).has_own_size:
        return study
    from dsgd_bench.study import plan  # other studies need no problem to be read

    large = [x for x in study.trials if x.cell.table == conditions.LARGE_MESSAGES]
    examples = {repr(trial.problem): trial for trial in large if trial.repeat == 0}
    sizes = (plan.build_problem(trial).dimension for trial in examples.values())
    if all(size <= options.parameters for size in sizes):
        return study
    if forms.FORMS in study.tables and protocols.takes_additions(study.tables):
        return read_study(study, {"forms.large_problem": True})
    return read_study(study, {"large_messages.parameters": 0})


def describe_change(fitted: Study) -> str:
    """Return the note for a study that `fit_to_model` has changed."""
    reason = "the model has more parameters than [large_messages], so"
    if conditions.read_options(fitted.tables):
        return (
            f"{reason} it keeps its size there, and every condition also tries "
            "overlap, 16 bits and accumulation"
        )
    return (
        f"{reason} that condition is left out: set forms.large_model = true to overlap "
        "and send 16 bits in the others"
    )
