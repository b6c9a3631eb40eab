"""All-reduce without the slow node, which is a baseline beside balancing.

It is derived from the undisturbed all-reduce, with the same time per step. A smaller
all-reduce is no slower, so this never overrates it.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from dsgd_bench.config.standard.benchmark_forms import BASELINE
from dsgd_bench.report.standard.candidates import FormCurve
from dsgd_bench.report.standard.rows import JobSize


def leave_out_slow_node(
    undisturbed: Sequence[FormCurve], size: JobSize
) -> Iterator[FormCurve]:
    """Yield the forms, unless only one node or rank remains, which has its own row."""
    unit, lost = ("node", size.ranks_per_node) if size.nodes > 1 else ("rank", 1)
    for form, curve, measured in undisturbed:
        if form.row == BASELINE and (ranks := size.ranks - lost) > lost:
            yield FormCurve(
                form._replace(name=f"without the slow {unit}, derived"),
                curve.with_costs(workers=ranks // curve.model.ranks_per_worker),
                tuple(replace(entry, config=None) for entry in measured),
            )
