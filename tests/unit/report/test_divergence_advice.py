"""The warning about a diverged run names causes other than the learning rate."""

import pytest

from dsgd_bench import report
from tests.support import synthetic


@pytest.mark.parametrize(
    ("kind", "settings", "first_advice"),
    [
        ("allreduce", {}, "Lower optimizer.lr"),
        ("allreduce-coded", {"codec": "bfloat16"}, "Lower optimizer.lr"),
        ("choco", {"codec": "whole"}, "Lower optimizer.lr"),
        *(
            (kind, {"codec": "half"}, "overflows above 65,504")
            for kind in ("allreduce-coded", "ef21", "choco", "sgp-coded")
        ),
        ("choco", {"codec": "top", "gamma": 0.5}, "algorithm.gamma"),
        ("adpsgd-coded", {"theta": 1.0}, "algorithm.theta"),
        ("allreduce-coded", {"codec": "top", "feedback": False}, "algorithm.feedback"),
    ],
)
@pytest.mark.slow
def test_the_advice_fits_the_compression(tmp_path, kind, settings, first_advice):
    toy = synthetic.run(synthetic.trial())
    toy.trial, toy.status = synthetic.trial(kind, settings=settings), "diverged"
    synthetic.save(toy, tmp_path / "study")
    (study,) = report.read_report(tmp_path / "study").studies
    (text,) = [each.text for each in study.warnings if each.kind == "diverged"]
    assert text.index(first_advice) < text.index("optimizer.lr")
