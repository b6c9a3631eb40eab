"""Hook that records every file a process opens, for test_startup.py.

Python imports this module at start-up if its folder is on PYTHONPATH. At exit, each
rank writes the paths to a file named after its rank in the folder DSGD_TEST_OPENED.
"""

import atexit
import os
import sys
from pathlib import Path

RANKS = ("PMI_RANK", "OMPI_COMM_WORLD_RANK")


def note(folder: Path, rank: str) -> None:
    opened: list[str] = []
    sys.addaudithook(
        lambda event, words: opened.append(str(words[0])) if event == "open" else None
    )
    atexit.register(lambda: (folder / rank).write_text("\n".join(opened)))


rank = next((os.environ[name] for name in RANKS if name in os.environ), None)
if rank is not None:
    note(Path(os.environ["DSGD_TEST_OPENED"]), rank)
