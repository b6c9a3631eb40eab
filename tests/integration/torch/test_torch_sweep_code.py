"""The code that a workload's sweep prints trains as its trials did."""

import json

import numpy as np
import pytest

import dsgd_bench as db
from dsgd_bench.report import read_report
from tests.integration.torch.ranks import sweep_code
from tests.support.processes.user_scripts import run_module

RANKS, RIVALS = 3, ("sgp", "adpsgd", "dasgd")

TABLES = {
    "study": {"ranks": RANKS, "budget": {"steps": sweep_code.STEPS}},
    "problem": {
        "kind": "torch",
        "workload": f"{sweep_code.__file__}:make",
        "batch": sweep_code.BATCH,
    },
    "optimizer": {
        "kind": "adamw",
        "lr": 0.04,
        "weight_decay": 0.1,
        "scaling": "auto",
        "schedule": {"kind": "wsd", "warmup_fraction": 0.1},
    },
    "compute": {
        "mode": "emulated",
        "seconds": 0.01,
        "accumulation": sweep_code.ACCUMULATION,
    },
    "measure": {"target": {"loss": 3.0}, "average_window": 0.1, "snapshots": 4},
}


@pytest.mark.slow
@pytest.mark.ci
def test_the_printed_code_trains_in_a_plain_loop(tmp_path, no_figures):
    scripts, trial_losses = tmp_path / "scripts", {}
    scripts.mkdir()
    for kind in "allreduce", *RIVALS:
        folder = tmp_path / kind
        tables = TABLES | {"algorithm": {"kind": kind}}
        results = db.simulate(tables, results=folder, progress=False, jobs=1)
        (trace,) = results.traces.values()
        trial_losses[kind] = trace["loss"]
        overview = read_report(folder / "study").studies[0].overview
        (code,) = (x.text for x in overview.notes[: overview.brief_notes] if x.is_code)
        (scripts / f"{kind}.py").write_text(code)

    run_module(RANKS, sweep_code.__name__, scripts)
    for kind, expected in trial_losses.items():
        files = [scripts / f"{kind}.{rank}.json" for rank in range(RANKS)]
        losses = np.array([json.loads(file.read_text()) for file in files])
        if kind in ("allreduce", "sgp"):
            np.testing.assert_allclose(losses, expected, rtol=1e-3, err_msg=kind)
        else:  # the order of the exchanges varies
            assert losses[:, -5:].mean() < 0.5 * losses[:, :2].mean(), kind
