"""The format of figure-of-merit (FOM) lines, shared by reports and benchmarks."""


def format_fom(name: str, value: float, unit: str, *, digits: int = 6) -> str:
    """Return ``FOM <name> <value> <unit>``, with `digits` significant digits.

    `name` and `unit` must not contain spaces.
    """
    return f"FOM {name} {value:.{digits}g} {unit}"
