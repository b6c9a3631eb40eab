"""Commands that launch ranks keep the working folder out of ``sys.path``."""

from tests.support.paths import ROOT


def test_every_rank_launch_uses_the_safe_path_flag():
    """``-m`` always needs ``-P``, also in scripts, documents and templates."""
    root = ROOT
    files = [
        root / "README.md",
        *(root / "jobs").rglob("*"),
        *(root / "docs").rglob("*.md"),
    ]
    files += [*(root / "contrib").rglob("*.py"), *(root / "dsgd_bench").rglob("*.py")]
    for path in files:
        if path.is_file() and path.name != "__main__.py":
            for line in path.read_text(encoding="utf-8").splitlines():
                if "-m mpi4py" in line or "-m dsgd_bench run" in line:
                    assert "-P -m" in line or "..." in line or "``" in line, path
