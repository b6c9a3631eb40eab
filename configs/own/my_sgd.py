"""Algorithm plug-in template: a local SGD step, then averaging with neighbors.

Unmodified, this is D-PSGD (arXiv:1705.09056) with a graph's mixing weights w_ij:

    x_i  <-  sum_j w_ij (x_j - lr g_j)

Edit it, check its declared properties, and compare it with other algorithms. Replace
my_sgd.py with the name of this file:

    dsgd-bench check my_sgd.py:my_sgd
    dsgd-bench simulate standard --add my_sgd.py:my_sgd
    dsgd-bench run smoke --set 'algorithm.kind=["allreduce", "my_sgd.py:my_sgd"]'
"""

from dsgd_bench.algorithms.kit import (
    Facts,
    GraphName,
    algorithm,
    create_mixer,
    to_neighbors,
)

# Declared properties of the algorithm. All are optional, and omitted ones are neither
# checked nor assumed. help(Facts) lists them.
FACTS = Facts(
    # guarantees that `check` tests; it also lists those that are not declared
    traits={"synchronous", "mean-preserving", "consensus", "undirected"},
    # "all", "neighbors", "servers", or "none"
    waits_for="neighbors",
    # models that a rank sends per gradient: a number, or a function such as this one
    models_sent=to_neighbors,
    # all parameters are treated alike, which the standard benchmark needs for its hours
    elementwise=True,
)


@algorithm("my-sgd", FACTS)
def my_sgd(x, worker, *, graph: GraphName = "ring"):
    """Yield this worker's model before the first step and after every step.

    Every worker runs this function. Its keyword-only arguments are settings, which a
    study can sweep: ``algorithm.graph = ["ring", "complete"]``.
    """
    # Code before the loop is not timed, so allocate vectors here.
    g = worker.fabric.zeros_like(x)
    with create_mixer(worker.fabric, x, worker.graph(graph)) as mixer:
        while True:
            yield mixer.x  # ends a step; this model is evaluated
            worker.gradient(mixer.x, out=g)  # on the next mini-batch
            worker.update(mixer.x, g)  # applies the study's optimizer
            mixer.mix()  # weighted average with the neighbors' models
