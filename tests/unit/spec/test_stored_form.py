"""Keys that are added to a trial are stored only where they are used."""

import msgspec

from dsgd_bench.spec.stored_form import to_table


class Added(msgspec.Struct, frozen=True):
    required: int
    optional: tuple[int, ...] = ()


class MeasureSpec(msgspec.Struct, frozen=True):
    """The released struct of this name, after it has gained keys."""

    sample: int = 8192
    added: float = msgspec.field(default=0.5, name="stored_name")
    options: dict[str, Added] = {}
    files: tuple[Added, ...] = ()
    nested: Added = Added(0)


def test_added_keys_are_omitted_at_their_default():
    assert to_table(MeasureSpec()) == {"sample": 8192}


def test_used_keys_are_stored_at_every_depth():
    value = MeasureSpec(1, 0.0, {"a": Added(1)}, (Added(2), Added(3, (4,))), Added(5))
    assert to_table(value) == {
        "sample": 1,
        "stored_name": 0.0,
        "options": {"a": {"required": 1}},
        "files": ({"required": 2}, {"required": 3, "optional": (4,)}),
        "nested": {"required": 5},
    }
    assert msgspec.convert(to_table(value), MeasureSpec) == value
