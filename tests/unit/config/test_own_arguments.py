"""The numbers that replace text arguments; every secret is a dummy."""

import json

import pytest

from dsgd_bench.config.own_arguments import TextNumbers, has_texts
from dsgd_bench.spec.schema import format_value

WORKLOAD = {
    "problem.kind": "torch",
    "problem.workload": "make@00000000",
    "problem.corpus": "data/SECRET.csv",
    "algorithm.kind": "sgp",
}


@pytest.mark.parametrize(
    "name",
    [
        "problem.corpus",
        "problem.inputs",
        "problem.data",
        "problem",  # the flat key of an argument named settings
        ".problem.settings.corpus",
        ".choice.options.optimizer.options.any",
        ".inputs.path",
    ],
)
def test_a_text_is_numbered_wherever_a_trial_stores_it(name):
    assert TextNumbers().publish(WORKLOAD, name, "data/SECRET.csv") == "withheld-1"


def test_the_settings_of_built_in_code_stay():
    settings = {"problem.kind": "softmax", "problem.file": "a.csv", "algorithm.x": "y"}
    assert not has_texts(settings)
    assert not has_texts(WORKLOAD | {"problem.corpus": 3, "problem.dtype": "float64"})
    assert has_texts(WORKLOAD)


@pytest.mark.parametrize(
    "value", ['a "SECRET": b', ["SECRET", "x"], {"a": "SECRET"}, "SECRET" * 30], ids=str
)
def test_the_changes_of_a_benchmark_lose_their_texts(value):
    change = f"problem.corpus = {format_value(value)}"
    published = TextNumbers().publish(WORKLOAD, "benchmark.modified", change)
    key, _, text = published.partition(" = ")
    assert "SECRET" not in published
    assert (key, type(json.loads(text))) == ("problem.corpus", type(value))


def test_stable_numbers_keep_the_additions_to_an_archive_apart():
    def publish(text):
        return TextNumbers(is_stable=True).publish(WORKLOAD, "problem.corpus", text)

    assert publish("first") == publish(publish("first")) != publish("second")
