"""Exit codes of the commands."""

(
    FAILED,
    USAGE_ERROR,
    VERIFICATION_FAILED,
    TARGET_MISSED,
    REGRESSION,
    STOPPED,
    INTERRUPTED,
) = 1, 2, 3, 4, 5, 75, 130
"""Exit statuses; see `dsgd_bench.cli.dispatch.main` for their meaning. `TARGET_MISSED` is a valid
result rather than a failure. After `STOPPED`, the same command resumes the study."""
