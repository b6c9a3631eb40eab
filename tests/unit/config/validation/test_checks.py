"""Validation of combinations of settings in a trial."""

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import algorithm
from dsgd_bench.algorithms.facts import Facts, to_neighbors
from dsgd_bench.config import naming, read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.graphs import registry as graph_registry
from dsgd_bench.slowdowns import slow_ranks
from dsgd_bench.spec.ranges import GraphName, ServerCount
from dsgd_bench.spec.trial import ComputeSpec, SlowdownSpec, SlowLinksSpec
from tests.support.studies.config_studies import MINIMAL_STUDY

SLOW = "slowdown.kind='constant'\nslowdown.factor=10\n"

EMULATED = "compute.mode='emulated'\ncompute.seconds=0.01\n"

INVALID_COMBINATIONS = [
    ("a slow rank beyond the last", SLOW + EMULATED + "slowdown.ranks=[4]", "rank 4"),
    (
        "more slow ranks than ranks",
        SLOW + EMULATED + "slowdown.ranks=[0,1,2,3,4]",
        "slowdown.ranks contains rank 4 but study.ranks is 4",
    ),
    ("a slow rank twice", SLOW + EMULATED + "slowdown.ranks=[1,1]", "twice"),
    ("a slowdown that does not say how much", "slowdown.kind='constant'", "factor"),
    (
        "minimum step times of measured gradients",
        SLOW + "slowdown.mode='minimum'",
        "slowdown.mode minimum needs",
    ),
    ("a factor without a kind", "slowdown.factor=10", "slowdown.factor has no effect"),
    (
        "a random slowdown that never comes",
        EMULATED + "slowdown.kind='transient'\nslowdown.factor=6",
        "slowdown.probability",
    ),
    (
        "a tail of a constant",
        SLOW + EMULATED + "slowdown.alpha=2",
        "slowdown.alpha has no effect when slowdown.kind is constant",
    ),
    ("emulation without seconds", "compute.mode='emulated'", "compute.seconds"),
    ("seconds without emulation", "compute.seconds=1", "compute.seconds has no effect"),
    ("nesterov without momentum", "optimizer.nesterov=true", "momentum"),
    (
        "the norm of a part",
        "algorithm={kind='asgd', servers=2}\noptimizer.clip=1",
        "sharded over 2 servers",
    ),
    (
        "clipping beside a momentum of its own",
        "algorithm.kind='qgm'\noptimizer.clip=1",
        "algorithm qgm does not support clipping",
    ),
    ("steps at no time", "optimizer.schedule.kind='step'", "optimizer.schedule.at"),
    (
        "steps backward in time",
        "optimizer.schedule={kind='step', at=[3, 2]}",
        "optimizer.schedule.at must be strictly increasing",
    ),
    ("two warm-ups", "optimizer.schedule={warmup=1, warmup_fraction=0.1}", "choose"),
    (
        "only warm-up",
        "optimizer.schedule={kind='linear', warmup=2, length=2}",
        "shorten the warm-up",
    ),
    (
        "decay during the warm-up",
        "optimizer.schedule={kind='wsd', warmup_fraction=0.9}",
        "more than 1",
    ),
    ("no tokens", "study.budget={tokens=10}", "set problem.tokens_per_sample"),
    ("no warm-up", "optimizer.schedule.kind='warmup-step'", "schedule.warmup"),
    ("alpha of even shards", "problem.shards.alpha=2", "problem.shards.alpha has no"),
    ("two targets", "measure.target={loss=1, accuracy=0.5}", "both loss and accuracy"),
    (
        "odd ranks in two halves",
        "study.ranks=5\nalgorithm={kind='adpsgd', graph='bipartite-exponential'}",
        "algorithm.graph: ",
    ),
    ("no graph of this name", "algorithm={kind='adpsgd', graph='rng'}", "'ring'"),
]


@pytest.mark.parametrize(
    ("changes", "expected_text"),
    [c[1:] for c in INVALID_COMBINATIONS],
    ids=[c[0] for c in INVALID_COMBINATIONS],
)
def test_rejects_invalid_combination(error_message, changes, expected_text):
    assert expected_text in error_message(MINIMAL_STUDY, [changes])


@pytest.mark.parametrize(
    "change",
    ["kind='asgd'", "kind='easgd', servers=2", "kind='async-localsgd', servers=2"],
)
def test_accepts_clipping_of_unsharded_gradients(study, change):
    """A single server has whole gradients, as do workers that take local steps."""
    [only] = study(MINIMAL_STUDY, [f"algorithm={{{change}}}\noptimizer.clip=1"]).trials
    assert only.optimizer.clip == 1


def test_rejects_empty_budget_and_lists_its_keys(error_message):
    error_text = error_message(MINIMAL_STUDY.replace("steps = 10", ""))
    assert "seconds, steps, samples, epochs" in error_text


def test_accepts_stragglers_with_emulated_compute(study):
    (only,) = study(MINIMAL_STUDY, [SLOW + EMULATED + "slowdown.ranks=[3]"]).trials
    assert only.slowdown == SlowdownSpec("constant", (3,), 10.0)
    assert only.compute == ComputeSpec("emulated", 0.01, update="added")


GRAPH_STUDY_HEADER = """
[study]
ranks = 4
budget = { steps = 10 }
[problem]
kind = "quadratic"
"""


def graph_algorithm(
    x, worker, *, graph: GraphName = "ring", late_graph: GraphName = ""
):
    yield x


def server_algorithm(x, worker, *, servers: ServerCount = 1, graph: GraphName = "ring"):
    yield x


@pytest.fixture
def algorithm_study(tmp_path, monkeypatch):
    """Return a function that reads a study of fake algorithms."""

    def add(name, steps, *traits, sent=to_neighbors):
        facts = Facts(
            paper="none",
            traits={"synchronous", *traits},
            vectors=1,
            waits_for="neighbors",
            models_sent=sent,
        )
        entry = algorithm(name, facts)(steps)
        monkeypatch.setitem(ALGORITHMS, name, entry)

    add("both-ways", graph_algorithm, "undirected")
    add("one-way", graph_algorithm)
    add("served", server_algorithm, "plain", sent=2)
    add("pushed", graph_algorithm, "own-momentum")
    path = tmp_path / "study.toml"

    def read(kind, *settings, more=()):
        lines = [f"kind = '{kind}'", *settings]
        path.write_text(GRAPH_STUDY_HEADER + "[algorithm]\n" + "\n".join(lines))
        return read_study(path, more).trials[0]

    return read


@pytest.fixture
def algorithm_error(algorithm_study):
    """Return a function that gives the error message for an invalid trial."""

    def read(*words, **more):
        with pytest.raises(ConfigError) as caught:
            algorithm_study(*words, **more)
        error_text = str(caught.value)
        assert "\n" not in error_text
        return error_text

    return read


@pytest.mark.parametrize(
    "name",
    [
        "torus",
        "torus:2x2",
        "hypercube",
        "star",
        "random-regular:3",
        "random-regular:2:9",
        "erdos-renyi:0.5",
    ],
)
def test_accepts_graphs_with_and_without_arguments(algorithm_study, name):
    for kind in ("both-ways", "one-way"):
        trial = algorithm_study(kind, f"graph = '{name}'")
        assert trial.algorithm.settings["graph"] == name


@pytest.mark.parametrize(
    "name", ["exponential", "one-peer-exponential", "one-peer-exponential:3"]
)
def test_directed_graph_needs_an_algorithm_that_supports_it(
    algorithm_study, algorithm_error, name
):
    assert algorithm_study("one-way", f"graph = '{name}'")
    error_text = algorithm_error(
        "both-ways", f"graph = '{name}'", more=["study.ranks=6"]
    )
    assert f"algorithm.graph: both-ways cannot run on graph '{name}'" in error_text
    assert "directed over 6 workers" in error_text
    assert "'ring'" in error_text


def test_accepts_graph_that_is_undirected_for_few_ranks(algorithm_study):
    """With two ranks, the next rank is also the previous one."""
    assert algorithm_study("both-ways", "graph = 'exponential'", more=["study.ranks=2"])


def test_rejects_time_varying_graph(algorithm_error, monkeypatch):
    """The graph alternates between complete and ring, so no step is directed."""
    from dsgd_bench import graphs

    both = tuple(graphs.make(name, 4).neighbors for name in ("complete", "ring"))
    changing = graphs.Graph("", both)
    assert not changing.directed
    monkeypatch.setitem(graphs.GRAPHS, "ring", lambda size: changing)
    # bypass the cache, which may hold a ring built earlier
    monkeypatch.setattr(
        graph_registry, "_build_cached", graph_registry._build_cached.__wrapped__
    )
    assert "is time-varying over 4 workers" in algorithm_error(
        "both-ways", "graph = 'ring'"
    )


def test_checks_second_graph_unless_empty(algorithm_study, algorithm_error):
    assert algorithm_study("both-ways", "late_graph = ''")
    assert algorithm_study("one-way", "late_graph = 'exponential'")
    error_text = algorithm_error("both-ways", "late_graph = 'exponential'")
    assert "algorithm.late_graph: both-ways cannot run on" in error_text
    assert "must be one of ring, torus" in algorithm_error("one-way", "graph = ''")


def test_rejects_misspelled_graph(algorithm_error):
    for name in ("tours", "tours:2x2"):
        error_text = algorithm_error("one-way", f"graph = '{name}'")
        meant = (
            f"""algorithm.graph is "{name}" (did you mean 'torus'?) but must be one"""
        )
        assert f"{meant} of ring, torus" in error_text
    assert "one of ring" in algorithm_error("one-way", "graph = 3")


def test_rejects_exclusion_with_misspelled_graph(algorithm_error):
    exclude = (
        """exclude = [{ when = { "algorithm.graph" = "rng" }, reason = "slow" }]"""
    )
    assert "did you mean 'ring'?" in algorithm_error("one-way", more=[exclude])


def test_rejects_graph_with_unsupported_rank_count(algorithm_error):
    error_text = algorithm_error("one-way", "graph = 'torus:2x4'")
    assert "algorithm.graph: graph 'torus:2x4' has 8 ranks, not 4" in error_text


def test_edge_file_is_read_with_the_study(algorithm_study, algorithm_error, tmp_path):
    path = tmp_path / "edges.txt"
    asked = f"graph = 'file:{path}'"
    assert "cannot be read: No such file" in algorithm_error("one-way", asked)
    path.write_text("0 1\n1 2\n2 3\n3 0\n")
    assert algorithm_study("one-way", asked)
    assert "which is directed over 4 workers" in algorithm_error("both-ways", asked)


def test_graph_excludes_servers(algorithm_study, algorithm_error):
    """Three of the four ranks are workers, and three is not a power of two."""
    error_text = algorithm_error("served", "graph = 'hypercube'")
    assert "needs a power-of-two number of ranks, not 3" in error_text
    assert algorithm_study("served", "graph = 'hypercube'", "servers = 2")


def test_rejects_trial_without_workers(algorithm_study, algorithm_error):
    assert algorithm_study("served", "servers = 3")
    for servers in (4, 5):
        error_text = algorithm_error("served", f"servers = {servers}")
        assert f"algorithm.servers is {servers} but study.ranks is 4" in error_text
        assert "at most 3" in error_text


def test_single_rank_needs_no_server(algorithm_study):
    assert algorithm_study("served", "servers = 2", more=["study.ranks=1"])


def test_rejects_server_as_straggler(algorithm_study, algorithm_error):
    slow = "slowdown={kind='constant', factor=2, mode='added', ranks=[%s]}"
    assert algorithm_study("served", more=[slow % "0, 2"])
    error_text = algorithm_error("served", more=[slow % "0, 3"])
    assert "slowdown.ranks contains rank 3, which is a server of served" in error_text
    assert "from 0 to 2" in error_text
    assert algorithm_study("one-way", more=[slow % "3"])


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ("optimizer.momentum=0.9", "remove optimizer.momentum"),
        ("optimizer.weight_decay=1e-4", "remove optimizer.weight_decay"),
        (
            "optimizer.schedule={kind='cosine', length=2}",
            "remove optimizer.schedule",
        ),
        (
            "optimizer={momentum=0.5, weight_decay=0.1}",
            "remove optimizer.momentum and optimizer.weight_decay",
        ),
    ],
)
def test_plain_sgd_algorithm_rejects_optimizer_extras(
    algorithm_study, algorithm_error, change, named
):
    error_text = algorithm_error("served", more=[change])
    assert f"algorithm served needs plain SGD: {named}" in error_text
    assert algorithm_study("one-way", more=[change])


def test_algorithm_with_own_momentum_rejects_optimizer_momentum(
    algorithm_study, algorithm_error
):
    error_text = algorithm_error("pushed", more=["optimizer.momentum=0.9"])
    assert "algorithm pushed has its own momentum: remove" in error_text
    assert "optimizer.momentum" in error_text
    assert algorithm_study("pushed", more=["optimizer.weight_decay=1e-4"])
    assert algorithm_study("one-way", more=["optimizer.momentum=0.9"])


def test_momentum_can_be_disabled_for_one_algorithm(algorithm_study):
    """This is the remedy that the error message suggests."""
    changes = ["optimizer.momentum=0.9", "algorithm.optimizer.momentum=0"]
    trial = algorithm_study("pushed", more=changes)
    assert trial.optimizer.momentum == 0


def test_models_sent_depends_on_the_worker_graph(algorithm_study):
    def sent(kind, ranks, **settings):
        return ALGORITHMS[kind].sent(settings, ranks)

    algorithm_study("one-way")
    assert sent("one-way", 8) == 2, "the default, a ring"
    assert sent("one-way", 2) == 1
    assert sent("one-way", 1) == 0
    assert sent("one-way", 8, graph="exponential") == 3
    assert sent("one-way", 8, graph="star") == 2 * 7 / 8
    assert sent("served", 1) == 0
    assert sent("served", 2) == 2, "a single worker sends to its server"


LINK_STUDY_HEADER = """
[study]
ranks = 4
budget = { steps = 5 }
[problem]
kind = "quadratic"
[[algorithm]]
kind = "allreduce"
"""


@pytest.fixture
def link_study(tmp_path):
    """Return a function that reads a study with the given slowdown settings."""

    def read(*lines: str):
        path = tmp_path / "study.toml"
        path.write_text(LINK_STUDY_HEADER + "\n".join(lines))
        return read_study(path).trials

    return read


def test_accepts_slow_links_with_or_without_stragglers(link_study):
    (only,) = link_study("[slowdown]", "links = { ranks = [3], bandwidth = 20e6 }")
    assert only.slowdown.links == SlowLinksSpec(ranks=(3,), bandwidth=20e6)
    assert naming.slowdown_label(only) == "links of rank 3 20 Mbit/s"
    (both,) = link_study(
        "[slowdown]",
        'kind = "constant"',
        "factor = 2.0",
        'mode = "added"',
        "ranks = [1]",
        'links = { pairs = ["0-1", "1-2"], seconds = 1e-3 }',
    )
    assert naming.slowdown_label(both) == (
        "2x on rank 1, added, links of pairs 0-1, 1-2 1 ms later"
    )


def test_slow_links_can_be_swept(link_study):
    trials = link_study(
        "[slowdown]", "links = { ranks = [[], [3]], bandwidth = [1e6, 1e9] }"
    )
    assert {naming.slowdown_label(trial) for trial in trials} == {
        "all links 1 Mbit/s",
        "all links 1 Gbit/s",
        "links of rank 3 1 Mbit/s",
        "links of rank 3 1 Gbit/s",
    }
    trials = link_study("[slowdown]", "links = [{}, { bandwidth = 2500.0 }]")
    assert {naming.slowdown_label(trial) for trial in trials} == {
        "none",
        "all links 2.5 kbit/s",
    }


@pytest.mark.parametrize(
    ("links", "expected_reason"),
    [
        ("{ ranks = [4], bandwidth = 1e6 }", "contains rank 4 but study.ranks is 4"),
        ('{ pairs = ["0-7"], bandwidth = 1e6 }', "contains rank 7"),
        ('{ pairs = ["2-2"], bandwidth = 1e6 }', "a rank to itself"),
        ('{ pairs = ["0-1", "1-0"], bandwidth = 1e6 }', "twice"),
        ('{ pairs = ["0:1"], bandwidth = 1e6 }', 'two ranks such as "0-1"'),
        ("{ ranks = [3] }", "neither seconds nor bandwidth"),
        ("{ bandwidth = -1 }", "at least 0"),
        ("{ speed = 1 }", "choose one of ranks, pairs, seconds, bandwidth"),
        ("3", "must be a table of ranks, pairs, seconds, bandwidth"),
    ],
)
def test_rejects_invalid_slow_links(link_study, links, expected_reason):
    with pytest.raises(ConfigError) as caught:
        link_study("[slowdown]", f"links = {links}")
    assert expected_reason in str(caught.value)
    assert "slowdown.links" in str(caught.value)


def test_slow_links_make_no_rank_slow():
    spec = SlowdownSpec(links=SlowLinksSpec(bandwidth=1e6))
    assert slow_ranks(spec, 4) == ()
