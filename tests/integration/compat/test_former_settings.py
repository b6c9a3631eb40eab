"""OSGP's former setting ``biased``, wherever a study can name a setting."""

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError
from tests.integration.compat.released_names import figures_of_merit

STUDY = {
    "study": {"ranks": 2, "budget": {"steps": 3}},
    "problem": {"kind": "quadratic", "dimension": 4},
    "compute": {"mode": "emulated", "seconds": 0.01},
}


def trials(*algorithms, **tables):
    return read_study({**STUDY, "algorithm": list(algorithms), **tables}).trials


@pytest.mark.parametrize(
    ("biased", "weights"), [(True, False), ([False, True], [True, False])]
)
def test_biased_gives_the_trials_of_weights(biased, weights):
    former = trials({"kind": "osgp", "biased": biased})
    assert former == trials({"kind": "osgp", "weights": weights})


def test_an_exclusion_by_biased_leaves_other_algorithms_alone():
    both = {"kind": ["sgp", "osgp"], "weights": [True, False]}
    exclusion = {"when": {"algorithm": {"biased": True}}, "reason": "ablation"}
    kept = [trial.algorithm for trial in trials(both, exclude=[exclusion])]
    assert sorted((each.kind, each.settings["weights"]) for each in kept) == [
        ("osgp", True),
        ("sgp", False),
        ("sgp", True),
    ]


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ({"kind": "osgp", "biased": "false"}, "algorithm.biased is .* but must be"),
        ({"kind": "osgp", "biased": True, "weights": True}, "both are given"),
        ({"kind": "sgp", "biased": True}, "biased"),
    ],
)
def test_a_wrong_use_is_rejected(table, message):
    with pytest.raises(ConfigError, match=message):
        trials(table)


@pytest.mark.usefixtures("few_figures", "command")
def test_fom_names_follow_the_study_and_report_prints_both(tmp_path, capsys):
    def labels(*arguments):
        assert dispatch.main(list(arguments)) == 0
        names = figures_of_merit(capsys.readouterr().out)
        return [
            name[5:].partition(",ranks")[0]
            for name in names
            if name.startswith("loss[")
        ]

    (tmp_path / "s.toml").write_text(
        "study = {ranks = 2, budget = {steps = 3}}\n"
        'problem = {kind = "quadratic", dimension = 4}\n'
        'compute = {mode = "emulated", seconds = 0.01}\n'
        'algorithm = {kind = "osgp", tau = 2}\n'
    )
    former, current = "osgp,biased=True,tau=2", "osgp,tau=2,weights=False"
    assert labels("simulate", "s.toml", "--set", "algorithm.biased=true") == [former]
    assert labels("simulate", "s.toml", "--set", "algorithm.weights=false") == [current]
    assert labels("report", "results/s") == [current, former]
