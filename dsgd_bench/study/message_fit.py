"""Removal of the condition with large messages for a model that is larger itself."""

from dsgd_bench.config import read_study
from dsgd_bench.config.cells import conditions, resolve
from dsgd_bench.spec.trial import Study

NOTE = (
    "the model has more parameters than [large_messages], so that condition is left "
    "out: set forms.large_model = true to overlap and send 16 bits in the others"
)


def without_smaller_messages(study: Study) -> Study:
    """Return the study itself, unless its model exceeds ``large_messages.parameters``.

    Raises
    ------
    ConfigError
        If a problem cannot be built.
    """
    options = conditions.read_options(study.tables)
    if not options or resolve.read_sources(study.tables, study.path.parent).is_searched:
        return study
    from dsgd_bench.study import plan  # other studies need no problem to be read

    large = [t for t in study.trials if t.compute.parameters and t.repeat == 0]
    for trial in {repr(trial.problem): trial for trial in large}.values():
        if plan.build_problem(trial).dimension > options.parameters:
            return read_study(study, {"large_messages.parameters": 0})
    return study
