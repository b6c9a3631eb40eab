"""The ``plan`` command."""


def test_prints_trials_memory_and_duration_without_running(dsgd_bench):
    process = dsgd_bench("plan", dsgd_bench.study(), "--verbose")
    assert process.returncode == 0, process.stderr
    for word in ("adpsgd", "2.54 KiB", "MiB", "1 trial,", "nothing was run"):
        assert word in process.stdout
    assert not (dsgd_bench.folder / "results").exists()
