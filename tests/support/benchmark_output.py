"""Parser for the figures of merit in benchmark output."""


def parse_foms(lines):
    fields = [line.split() for line in lines if line.startswith("FOM ")]
    return {name: (float(value), unit) for _, name, value, unit in fields}
