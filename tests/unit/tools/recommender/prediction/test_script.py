"""Writing a plan's script; `torch.ranks.loop_scripts` runs the scripts."""

import math

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction import script
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from tests.support.studies.plans import predict


@pytest.mark.parametrize(
    ("kind", "rate", "decay"),
    [("allreduce", 1 / 3, 0.01), ("sgp", 2 / 3, 0.005), ("qgm", 1 / 9, 0.0)],
)
def test_a_script_scales_the_settings_of_a_ddp_run(kind, rate, decay):
    given = Conditions(4, parameters="1M")
    plan = predict(given, kind).plan
    text = script.render(Cluster(given), plan, 1, "", 9 * plan.global_batch)
    names = {"math": math}
    exec(text[text.index("DDP_BATCH =") : text.index("# ---- Replace")], names)
    assert names["LEARNING_RATE"] == pytest.approx(rate * names["DDP_LEARNING_RATE"])
    assert names["WEIGHT_DECAY"] == pytest.approx(decay)
    assert ("# Clipping is per worker" in text) == (kind == "qgm")


@pytest.mark.parametrize("frozen", [{}, {"trainable_parameters": "100K"}])
@pytest.mark.parametrize(
    ("kind", "factor"), [("allreduce", 1), ("sgp", 12), ("diloco", 12), ("qgm", 1)]
)
def test_only_fine_tuning_with_local_adams_raises_the_threshold(kind, factor, frozen):
    given = Conditions(4, parameters="1M", **frozen)
    plan = predict(given, kind).plan
    ddp_batch = 9 * plan.global_batch  # 36 times a worker's
    text = script.render(Cluster(given), plan, 1, "", ddp_batch)
    settings, _, loop = text[text.index("DDP_BATCH =") :].partition("# ---- Replace")
    names = {"math": math}
    exec(settings, names)
    assert names["MAX_GRAD_NORM"] == (factor if frozen else 1)
    assert loop.count("MAX_GRAD_NORM") == 1
    if factor > 1:
        shown = " ".join(script.key_lines(plan, ddp_batch)).replace("# ", "")
        assert "pass max_grad_norm" in shown
        assert f"12 times that to fine-tune, if DDP takes {ddp_batch:,} tokens" in shown


def test_only_an_unedited_script_is_replaced(tmp_path):
    path = tmp_path / "my run.py"
    script.write(path, "first = 1\n")
    script.write(path, "# torchrun train.py\n")
    assert path.read_text().endswith("\n# torchrun 'my run.py'\n")
    edited = path.read_text() + "mine = 2\n"
    for text, fault in (edited, "has been edited"), ("", "was not written by"):
        path.write_text(text)
        with pytest.raises(ConfigError, match=fault):
            script.write(path, "other = 3\n")
        assert path.read_text() == text
