"""The forms with one worker per node, fitted to a placement that is known late."""

from collections.abc import Callable

from msgspec import structs

from dsgd_bench.config.cells import node_forms
from dsgd_bench.config.nodes import NodeLayout
from dsgd_bench.config.study import read_study
from dsgd_bench.spec.trial import Study, Trial


def regroup(study: Study, place: Callable[[Trial], tuple[int, ...]]) -> Study:
    """Return a study whose groups are the nodes on which `place` puts a flat trial.

    `place` returns the ranks on each node, or nothing if it does not know them.
    """
    flat = [trial for trial in study.trials if not trial.cell.is_per_node]
    if not (flat and node_forms.are_allowed(study.tables)):
        return study
    placements = {}
    for ranks, trial in {trial.mpi_ranks: trial for trial in flat}.items():
        if sizes := place(trial):
            placements[ranks] = sizes
    placed = structs.replace(study, placements=placements)
    if node_forms.fits(study, NodeLayout.of(placed)):
        return placed
    # The caller may have selected or changed trials.
    selected = {(trial.mpi_ranks, trial.cell.row, trial.seed) for trial in flat}
    for position, trial in enumerate(read_study(placed).trials):
        is_selected = (trial.mpi_ranks, trial.cell.row, trial.seed) in selected
        if trial.cell.is_per_node and is_selected:
            flat.insert(position, trial)
    return structs.replace(placed, trials=tuple(flat))
