"""The text of the printed call; `torch.ranks.loop_advice` executes it."""

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.standard.benchmark_forms import BALANCED_FORM, FORMS
from dsgd_bench.config.training_call import format_ddp_changes, format_training_call


def test_a_call_with_a_server_says_how_to_divide_the_data():
    for form in FORMS:
        text = "\n".join(format_training_call(form, 32, 4))
        assert ("optimizer.workers" in text) == (form.kind == "odsgd"), form


def test_a_call_warns_of_collectives_only_if_the_ranks_take_unequal_steps():
    for form in FORMS:
        text = "\n".join(format_training_call(form, 32, 4, has_sampler=True))
        assert ("all_reduce(loss)" in text) == (form.row in ("adpsgd", "dasgd")), form
        assert "all_reduce(loss)" not in "".join(format_training_call(form, 32, 4))


@pytest.mark.parametrize("buckets", [0, 4])
def test_a_balanced_call_passes_on_no_setting_of_the_balancing(buckets):
    defaults = {
        key: value
        for key, (_, value) in ALGORITHMS[BALANCED_FORM.kind].settings.items()
    }
    form = BALANCED_FORM._replace(settings=defaults | {"buckets": buckets})
    text = "\n".join(format_training_call(form, 32, 4))
    assert [key for key in defaults if f"{key}=" in text] == ["buckets"] * bool(buckets)


def test_a_call_says_how_to_load_the_checkpoint_that_it_saves():
    text = "\n".join(format_training_call(FORMS[0], 32, 4))
    assert text.index("gather_state_dict()") < text.index("load_state_dict()")


@pytest.mark.parametrize("accumulation", [1, 4])
def test_static_graph_is_named_beside_no_sync(accumulation):
    text = "\n".join(format_ddp_changes(BALANCED_FORM, 32, accumulation))
    assert ("no_sync()" in text) == ("static_graph" in text) == (accumulation > 1)
