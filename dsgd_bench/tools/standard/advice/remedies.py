"""Options against an uneven cluster: balancing, and other hosts or orders of them.

Every row may avoid a fault that the diagnosis has found. An injected straggler tests
how an algorithm copes with it, so only all-reduce, the baseline, may leave that out.

Balancing moves whole samples to the faster ranks, and does not shorten the fixed part
of a gradient's time. It is not offered if the batch counts tokens. An exclusion scales
the transfer to the slowest remaining link, and assumes that the remaining hosts
all-reduce as efficiently as all did. Check it in a run if ``benchmark.max_batch``
allows too little accumulation to hide the transfer. Reordering the hosts helps only
all-reduce and colocated OD-SGD, because gossip crosses the racks in every order.

With a slow link on a few nodes, AD-PSGD's derived throughput can be a quarter too high,
because only some of its pairs wait for that link.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import product

from dsgd_bench.algorithms import BALANCED, BASELINE
from dsgd_bench.analysis.diagnosis.findings import Fault
from dsgd_bench.analysis.metrics.gpu_path import has_nccl
from dsgd_bench.config.standard.benchmark_forms import BALANCED_FORM
from dsgd_bench.tools.standard.advice.alternatives import select_baseline
from dsgd_bench.tools.standard.advice.cluster import Cluster
from dsgd_bench.tools.standard.advice.deployment import Deployment, Scope
from dsgd_bench.tools.standard.advice.options import REMEDY_ERROR, Option
from dsgd_bench.tools.standard.hours.batch_curve import BatchCurve
from dsgd_bench.tools.standard.hours.cluster_state import find_state

MIN_STRAGGLER_DELAY = 1.15
"""Recorded slowdown, relative to the fastest rank's, of a rank to leave out."""

MAX_PARTIAL_EXCLUSIONS = 2
"""Sets of only the slowest hosts that are tried for each kind of fault."""

Ranks = frozenset[int]


def list_remedies(
    forms: Sequence[Option], cluster: Cluster, stragglers: Ranks = frozenset()
) -> Iterator[Option]:
    """Yield the forms with each combination of remedies, and without `stragglers`."""
    orders = (
        [False, True] if cluster.faults and cluster.diagnosis.host_order else [False]
    )
    slow_ranks = cluster.find_steadily_slow()
    for slow, is_reordered in product(_list_exclusions(cluster), orders):
        excluded = slow | stragglers
        if not cluster.can_spare(excluded):
            continue
        moved = list(forms)
        if excluded or is_reordered:
            moved = [
                *_move_forms(
                    forms, cluster, slow, stragglers, is_reordered=is_reordered
                )
            ]
            yield from moved
        if slow_ranks - excluded:
            yield from _balance(moved, cluster, excluded)


def leave_out_stragglers(
    slowed: Sequence[Option], undisturbed: Sequence[Option], cluster: Cluster
) -> Iterator[Option]:
    """Yield the undisturbed all-reduce without the nodes that a condition slows.

    An injected slow rank tests how an algorithm copes with a straggler, so only
    all-reduce may leave it out.
    """
    ranks: set[int] = set()
    for option in select_baseline(slowed):
        ranks.update(option.curve.slowdown.ranks)
        delays = option.curve.model.delays
        limit = MIN_STRAGGLER_DELAY * min(delays, default=1.0)
        ranks.update(rank for rank, delay in enumerate(delays) if delay >= limit)
    if ranks:
        stragglers = cluster.round_to_units(ranks)
        yield from list_remedies(select_baseline(undisturbed), cluster, stragglers)


def replace_hosts(forms: Sequence[Option], cluster: Cluster) -> Iterator[Option]:
    """Yield the forms with a healthy host in place of every faulty one."""
    hosts = {host for finding in cluster.faults for host in finding.hosts}
    remaining = [finding for finding in cluster.faults if not finding.hosts]
    state = find_state(cluster.diagnosis, remaining)
    deployment = Deployment(excluded_hosts=tuple(sorted(hosts)))
    for option in forms if hosts else ():
        curve = cluster.move_curve(option.curve, state)
        yield option.derive(option.form, curve, deployment)


def repair_hosts(forms: Sequence[Option], cluster: Cluster) -> Iterator[Option]:
    """Yield the forms on the same number of healthy hosts, all in one rack."""
    healthy = find_state(cluster.diagnosis, ())
    if cluster.find_affected(Fault.SHARED_UPLINK):
        healthy = healthy._replace(rate=max(healthy.rate, cluster.diagnosis.link_rate))
    if healthy != cluster.state:
        for option in forms:
            curve = cluster.move_curve(option.curve, healthy)
            yield option.derive(option.form, curve, option.deployment)


def _move_forms(
    forms: Sequence[Option],
    cluster: Cluster,
    slow: Ranks,
    stragglers: Ranks,
    *,
    is_reordered: bool,
) -> Iterator[Option]:
    diagnosis, state = cluster.diagnosis, cluster.state
    hosts = cluster.list_hosts(slow)
    order: tuple[str, ...] = ()
    if is_reordered:
        order = tuple(host for host in diagnosis.host_order if host not in hosts)
        state = state._replace(rate=max(diagnosis.reordered_rate, state.rate))
    deployment = Deployment(
        Scope.WITHOUT_STRAGGLER if stragglers else Scope.ALL_NODES,
        excluded_ranks=tuple(sorted(slow)),
        excluded_hosts=hosts,
        host_order=order,
    )
    for option in forms:
        # Gossip and servers send across the racks in any order of the hosts.
        if is_reordered and option.curve.model.traffic != "all-reduce":
            continue
        curve = cluster.move_curve(option.curve, state, slow | stragglers)
        if _uses_mpi_all_reduce(option):
            curve = _add_folding(curve, option.curve.model.workers)
        name = _name_form(option.form.name, deployment, cluster)
        yield option.derive(option.form._replace(name=name), curve, deployment)


def _uses_mpi_all_reduce(option: Option) -> bool:
    """Return whether its plan does; DDP and 16-bit messages have other collectives."""
    form, traffic = option.form, option.curve.model.traffic
    if traffic != "all-reduce" or form.row == BASELINE or form.message_bits == 16:
        return False
    return any(not has_nccl(run) for entry in option.measured for run in entry.all_runs)


def _add_folding(curve: BatchCurve, measured_workers: int) -> BatchCurve:
    """Return the curve of an all-reduce whose workers are no longer a power of two.

    MPICH then folds the extra ranks into others and returns their result, which adds
    two transfers of the model to the two or fewer of a reduce-scatter and all-gather.
    """
    model = curve.model
    if measured_workers.bit_count() > 1 or model.workers.bit_count() == 1:
        return curve
    return replace(curve, model=model.with_whole_transfer(2 * model.whole_transfer))


def _balance(
    options: Sequence[Option], cluster: Cluster, excluded: Ranks
) -> Iterator[Option]:
    """Yield the balanced all-reduce, unless it has been measured."""
    if any(option.form.kind == BALANCED for option in options):
        return
    has_buckets = any(option.curve.model.buckets > 1 for option in options)
    for option in select_baseline(options):
        model = option.curve.model
        if model.ranks_per_worker > 1:
            continue
        fixed_fraction = max(model.fixed_fraction, cluster.fixed_fraction)
        balanced = model._replace(
            balances=True,
            fixed_fraction=fixed_fraction,
            stall_shares=cluster.list_stall_shares(excluded),
        )
        curve = replace(
            option.curve,
            model=balanced.with_whole_transfer(model.whole_transfer),
            residuals={},
            is_hypothetical=True,
        )
        deployment = option.deployment._replace(is_balanced=True)
        name = _name_form(BALANCED_FORM.name, deployment, cluster)
        form = option.form._replace(name=name, kind=BALANCED)
        derived = option.derive(form, curve, deployment)
        if has_buckets and model.buckets == 1:  # no trial can confirm this one
            derived = replace(derived, handicap=REMEDY_ERROR * derived.handicap)
        yield derived


def _name_form(name: str, deployment: Deployment, cluster: Cluster) -> str:
    if deployment.scope is Scope.WITHOUT_STRAGGLER:
        without = f"without the slow {cluster.unit_name}, derived"
        name = f"{name}, {without}" if deployment.is_balanced else without
    if deployment.excluded_ranks:
        name += f", slow {'hosts' if deployment.excluded_hosts else 'ranks'} excluded"
    return f"{name}, hosts reordered" if deployment.host_order else name


def _list_exclusions(cluster: Cluster) -> list[Ranks]:
    """Return the sets of ranks that are worth leaving out, beginning with none."""
    state = cluster.state
    by_fault = (
        _list_slowest(cluster, Fault.SLOW_RANK, state.paces),
        _list_slowest(cluster, Fault.SLOW_LINK, state.links),
        _list_slowest(cluster, Fault.HIGH_LATENCY, state.latencies),
    )
    unions = (first | second | third for first, second, third in product(*by_fault))
    return list(dict.fromkeys(unions))


def _list_slowest(
    cluster: Cluster, fault: Fault, factors: Sequence[float]
) -> list[Ranks]:
    """Return none of the units with a fault, all of them, and the slowest of them."""
    affected = cluster.find_affected(fault)
    if not (affected and factors):
        return [frozenset()]
    throughput: dict[Ranks, float] = {}
    for limit in sorted({factors[rank] for rank in affected})[:-1]:
        slower = cluster.round_to_units(
            rank for rank in affected if factors[rank] > limit
        )
        throughput.setdefault(slower, (cluster.size.ranks - len(slower)) / limit)
    best = sorted(throughput, key=throughput.__getitem__)[-MAX_PARTIAL_EXCLUSIONS:]
    return [frozenset(), cluster.round_to_units(affected), *best]
