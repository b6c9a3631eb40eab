"""Record the summary of a scan of link rates with ``--contenders``.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import shutil
import socket
import sys
from pathlib import Path

from tests.integration.compat import record_data

OPTIONS = (
    *("--contenders", "--algorithms=sgp,dasgd", "--slowdowns=0.5Gbit,10Gbit"),
    *("--ranks=4", "--set=measure.target.loss=1.5", "-j1"),
)

if __name__ == "__main__":
    record_data.run("simulate", "sweep", *OPTIONS)
    text = Path("results/sweep/summary.json").read_text()
    text = text.replace(f'"{socket.gethostname()}"', '"host"')
    Path("summary.json").write_text(text.replace(sys.executable, "python"))
    shutil.rmtree("results")
    record_data.pack(sys.argv[1])
