"""The table of former members and keywords, and the aliases made from it."""

import inspect
from importlib import import_module

from dsgd_bench.analysis.metrics.run_record import WeightMetrics
from dsgd_bench.analysis.stats.paired import Significance
from dsgd_bench.compat.former_members import FORMER_NAMES
from tests.integration.compat import interface

ENTRIES = [
    (module, path, *pair.split("="))
    for module, table in FORMER_NAMES.items()
    for path, pairs in table.items()
    for pair in pairs.split()
]


def test_every_current_name_exists_and_no_former_name_hides_a_member():
    wrong = []
    for module, path, old, new in ENTRIES:
        value = import_module(f"dsgd_bench.{module}")
        for name in path.split("."):
            value = getattr(value, name)
        if inspect.isclass(value):
            own = {
                name
                for cls in (value, *value.__subclasses__())
                if cls.__module__.startswith("dsgd_bench")
                for name in (
                    *dict(interface.assigned_attributes(cls)),
                    *inspect.get_annotations(cls),
                )
            }
            is_right = new in interface.members(value) and old not in own
        else:
            is_right = {old, new} <= inspect.signature(value).parameters.keys()
        if not is_right:
            wrong.append((path, old, new))
    assert wrong == []


def test_former_names_give_the_same_values():
    weights = WeightMetrics(least=0.5, most=2.0, departure=0.0)
    assert weights == WeightMetrics(minimum=0.5, maximum=2.0, sum_error=0.0)
    assert (weights.least, weights.most) == (0.5, 2.0)
    assert Significance.OPEN is Significance.INCONCLUSIVE


def test_the_released_decorators_work():
    from dsgd_bench.compat.renamed_settings import former_attributes, former_keywords

    @former_attributes({"old": "new"})
    class Example:
        @former_keywords({"before": "value"})
        def new(self, value):
            return value

    assert Example().old(before=3) == 3
