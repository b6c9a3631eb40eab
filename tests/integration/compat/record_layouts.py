"""Pin the layouts of the stored formats, unless that changes a released version.

    python -m tests.integration.compat.record_layouts

It needs PyTorch and ``mpiexec``, and takes under a minute.
"""

import json
import sys

from tests.integration.compat import layout_samples, layouts


def with_layouts(pinned, found, releases):
    """Return `pinned` with the layouts that were `found`, or exit with the refusals."""
    refusals = [layouts.find_refusal(*each, pinned, releases) for each in found.items()]
    if any(refusals):
        sys.exit("\n\n".join(filter(None, refusals)))
    coming = next(iter(releases))
    updated = dict(pinned)
    for name, layout in found.items():
        version, entry = layouts.version_of(name), pinned.get(name)
        if entry and version < entry["version"]:
            sys.exit(f"The version of the {name} has decreased: restore it")
        is_new = not entry or version > entry["version"]
        since = coming if is_new else entry["since"]
        updated[name] = {"version": version, "since": since, "layout": layout}
    return updated


if __name__ == "__main__":
    writers = *layout_samples.WITHOUT_TORCH, *layout_samples.WITH_TORCH
    before, found = layouts.read_pinned(), layouts.read_layouts(writers)
    after = with_layouts(before, found, layouts.read_releases())
    layouts.PINNED.write_text(json.dumps(after, indent=0, sort_keys=True) + "\n")
    changed = [name for name in after if after[name] != before.get(name)]
    print(f"pinned anew: {', '.join(changed) or 'nothing'}")
