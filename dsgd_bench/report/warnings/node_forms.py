"""Warnings about workers of several ranks, and about their absence."""

from collections import Counter
from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.diagnosis.rings import read_hosts
from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.config.cells.node_forms import NAME
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.collect import CollectedTrials


def check_unequal_nodes(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if gossip ran only with a worker per rank, because the nodes are unequal."""
    sizes = set()
    for run in runs:
        trial = run.trial
        forms = trial.facts.forms if trial.facts and trial.cell.row else ()
        could_group = any(form.when == "nodes" for form in forms)
        is_flat = could_group and trial.ranks_per_worker == 1
        if is_flat and len(set(Counter(read_hosts(run)).values())) > 1:
            sizes.add(trial.ranks)
    if sizes:
        yield (
            f"On {join_names([str(size) for size in sorted(sizes)])} ranks, there is no"
            f" form with {NAME}, because the nodes have unequal numbers of ranks. It"
            " may be faster: use equally many ranks on every node."
        )


def check_single_worker(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if a sweep's written group size leaves its algorithms without a partner."""
    trials = [run.trial for run in runs if run.trial.cell.row]
    sizes = {x.ranks for x in trials if 1 < x.ranks == x.ranks_per_worker}
    if sizes:
        yield (
            f"On {join_names([str(size) for size in sorted(sizes)])} ranks, all ranks"
            " form one worker, which has no partner, so the algorithms' communication"
            " is not compared: use more nodes, or a smaller study.ranks_per_worker."
        )


def check_omitted_forms(collected: CollectedTrials) -> Iterator[str]:
    """Name the algorithms of which the probes have left out one of the two forms."""
    sizes = {run.trial.ranks for run in collected.rows}
    for is_per_node, form in (True, NAME), (False, "a worker per rank"):
        names = {
            name_kind(trial.cell.row_kind)
            for trial, reason in collected.omitted
            if OmissionReason.read(reason).has_faster_form
            and trial.mpi_ranks in sizes
            and trial.cell.is_per_node == is_per_node
        }
        if names:
            yield (
                f"{join_names(sorted(names))} did not train with {form} where probes"
                " predicted that the other form is clearly faster."
            )
