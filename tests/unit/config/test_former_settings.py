"""Former boolean settings of algorithms."""

from dsgd_bench.config import former_settings


def test_converts_a_switch_in_both_directions():
    assert former_settings.convert_table("osgp", {"biased": True}) == {"weights": False}
    switches = former_settings.equivalent_switches("osgp", {"weights": False})
    assert switches == {"biased": True}


def test_default_settings_need_no_former_label():
    assert former_settings.with_former_switches("osgp", {"weights": True}) is None
