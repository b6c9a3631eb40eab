"""Checks that run the scripts of `recommend` inside an existing job."""

import re
import sys
import tempfile
from unittest import mock

import torch

from dsgd_bench.pytorch import average_metric, get_world_size, init_process_group
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction import script
from dsgd_bench.tools.recommender.prediction.candidates import (
    AlgorithmChoice,
    list_entrants,
)
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.layout import WorkerLayout
from dsgd_bench.tools.recommender.prediction.options import Options
from dsgd_bench.tools.recommender.prediction.plan import Plan, PlanMethod
from dsgd_bench.tools.recommender.prediction.run_length import RankBatch
from dsgd_bench.tools.sample_factors.evidence import Evidence
from tests.support.sweeps import sweep

BATCH = RankBatch(8, 2, 2)

FLAT, GROUPED, SHARDED = (
    WorkerLayout(4),
    WorkerLayout(2, 2),
    WorkerLayout(2, 2, is_sharded=True),
)


def render(given, kind, layout, overlaps=False, **settings):
    cluster = Cluster(given)
    method = PlanMethod(
        AlgorithmChoice(kind, settings), layout, cluster.model, overlaps
    )
    return script.render(cluster, Plan(method, BATCH), 1, "")


def load_script(text):
    """Return the names of a script that joins the job's group and prints nothing."""
    names = {"__name__": "script"}
    exec(text, names)
    if "init_process_group" in names and not torch.distributed.is_initialized():
        init_process_group("gloo")
    names.update(init_process_group=mock.Mock(), dcp=mock.Mock(), print=mock.Mock())
    return names


def run_script(names, steps):
    with tempfile.TemporaryDirectory() as folder:
        arguments = ["train.py", "--steps", str(steps), "--out", f"{folder}/model"]
        with mock.patch.object(sys, "argv", arguments):
            names["main"]()


def final_loss(kind, layout, model=None, **options):
    """Run a plan's script, and return the loss of its final model on a fixed batch."""
    given = Conditions(nodes=2, gpus_per_node=2, parameters="1M", **model or {})
    names = load_script(render(given, kind, layout, **options))
    torch.manual_seed(0)
    trained = names["Model"]()
    names.update(Model=lambda: trained, LEARNING_RATE=0.03)
    names["RANKS"] = get_world_size()  # it decides the order of the data
    run_script(names, steps=4)
    with torch.no_grad():
        loss = names["compute_loss"](trained, torch.arange(32)[None])
    return average_metric(loss)


def baseline_scripts_take_the_same_steps():
    exact = final_loss("allreduce", FLAT, {"precision": "fp32"})
    assert exact < 2.5  # it begins at ln 32 = 3.5
    # The last plan is for fewer ranks than the job has.
    for layout in FLAT, SHARDED, WorkerLayout(1, 2, is_sharded=True):
        assert abs(final_loss("allreduce", layout, overlaps=True) - exact) < 0.05


def recommended_scripts_train():
    frozen = {"trainable_parameters": "100K"}
    streaming = {"every": 2, "fragments": 2, "tau": 1, "codec": "int4"}
    plans = [
        ("allreduce-balanced", FLAT, {"overlaps": True}),
        ("allreduce-balanced", SHARDED, {"overlaps": True}),
        ("adpsgd", SHARDED, {}),
        ("dasgd", FLAT, {}),
        ("sgp", GROUPED, {}),
        ("odsgd", FLAT, {"warmup": 0}),
        ("diloco", SHARDED, {"model": frozen, **streaming}),
        ("odsgd-colocated", SHARDED, {"warmup": 0}),
        ("odsgd-colocated", GROUPED, {"warmup": 0}),
    ]
    for kind, layout, options in sweep(plans):
        assert final_loss(kind, layout, **options) < 3.2, kind


def the_constructor_accepts_every_plan():
    """Try every algorithm, in each layout and with all settings that are searched."""
    options, count = Options(Evidence()), 0
    for size in (1, 2):
        given = Conditions(4, gpus_per_node=2, ranks_per_worker=size, parameters="1M")
        cluster = Cluster(given)
        names = load_script(render(given, "adpsgd", SHARDED))
        models = {False: names["Model"](), True: names["build_model"](2)}
        methods = [
            option.method
            for entrant in list_entrants(given)
            for varies in (False, True)
            for option in options.of(cluster, entrant, varies=varies)[0]
            if option.method.layout.ranks == get_world_size()
        ]
        for method in methods:
            model = models[method.layout.is_sharded]
            inner = torch.optim.SGD(model.parameters(), 0.1)
            scope = {"model": model, "optimizer": inner, "dataset": range(999)}
            scope |= {"loader": range(999), "sequence_length": BATCH.sequence_tokens}
            code = "\n".join(script.key_lines(Plan(method, BATCH)))
            if call := re.search(r"(?s)(from dsgd.*)\.start\(\)", code):
                exec(call[1], scope)
            count += scope["optimizer"] is not inner
    assert count > 150


CHECKS = {
    check.__name__: check
    for check in (
        baseline_scripts_take_the_same_steps,
        recommended_scripts_train,
        the_constructor_accepts_every_plan,
    )
}
