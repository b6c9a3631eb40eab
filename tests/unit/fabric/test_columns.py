"""Per-step columns and traffic counters."""

from dsgd_bench.fabric.columns import COLUMN_NAMES, ROW_COLUMNS, TrafficCounters


def test_current_and_former_column_names_are_unique():
    former = [name for column in ROW_COLUMNS for name in column.former_names]
    names = [*COLUMN_NAMES, *former]
    assert len(set(names)) == len(names)


def test_counters_accumulate_bytes_and_messages_per_direction():
    traffic = TrafficCounters()
    traffic.sent(10)
    traffic.sent(20, messages=2)
    traffic.received(5)
    assert (traffic.bytes_out, traffic.messages_out) == (30, 3)
    assert (traffic.bytes_in, traffic.messages_in) == (5, 1)


def test_growth_exponent_applies_only_inside_block():
    traffic = TrafficCounters()
    with traffic.growing(0.5):
        assert traffic.growth == 0.5
    assert traffic.growth == 1.0
