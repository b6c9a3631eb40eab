"""The verdicts of a results folder, for tests that do not concern their wording."""

import json


def read_verdicts(folder):
    """Return the records in ``summary.json`` of the folder's only study."""
    (study,) = json.loads((folder / "summary.json").read_text())["studies"]
    return study["winners"]
