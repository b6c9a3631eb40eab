"""A results folder that only some ranks see is an error before any trial."""

import shutil
import subprocess
import sys

import pytest

from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch
from dsgd_bench.study.ranks.shared_folder import NOT_SHARED

pytestmark = pytest.mark.slow

OTHER_NODE = """\
#!/bin/sh
# Rank 1 works on another disk.
[ "${PMI_RANK:-$OMPI_COMM_WORLD_RANK}" = 1 ] && cd elsewhere
exec "$@"
"""


@pytest.mark.parametrize("has_copy", [False, True])
@pytest.mark.parametrize("in_job", [False, True])
def test_a_folder_on_each_node_is_rejected(dsgd_bench, in_job, has_copy):
    folder, study = dsgd_bench.folder, dsgd_bench.study()
    words = ["run", study, "--set", "study.ranks=2", "--set", "study.repeats=2"]
    wrapper = folder / "other-node"
    wrapper.write_text(OTHER_NODE)
    wrapper.chmod(0o755)
    (folder / "elsewhere").mkdir()
    if has_copy:  # with the same job files, from a launcher that has failed
        dsgd_bench(
            *words, "--machine", dsgd_bench.machine('launcher = ["false", "{ranks}"]')
        )
        assert any(folder.glob("results/*/*/job.json"))
        shutil.move(folder / "results", folder / "elsewhere")
    launcher = [*launch.launcher_command(2, Machine(), sys.executable), str(wrapper)]
    if in_job:
        process = subprocess.run(
            [*launcher, *dsgd_bench.argv(*words)],
            cwd=folder,
            env=launch.launcher_environment(2, Machine(), sys.executable),
            capture_output=True,
            text=True,
            timeout=200,
            check=False,
        )
    else:
        launcher = ["mpiexec", "-n", "{ranks}", str(wrapper)]
        machine = dsgd_bench.machine(f"launcher = {launcher}")
        process = dsgd_bench(*words, "--machine", machine)
    assert process.returncode == 2, process.stderr
    assert process.stderr.count(f"dsgd-bench: {NOT_SHARED}: ") == 1
    assert "Traceback" not in process.stderr
    left = {path.name.split("-")[0] for path in folder.glob("results/**/*")}
    assert left.isdisjoint({"rank", ".probe", "READY", "ERROR"})
