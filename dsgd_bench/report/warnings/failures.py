"""Warnings about studies with failures."""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.comparison import REFERENCE, ConfigSummary, split_by_condition
from dsgd_bench.analysis.labels import RECOVERY_KEY
from dsgd_bench.report.conditions import describe_conditions, describe_configs


def check_no_failure(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn about runs in which no failure preceded the target, or else the end."""
    affected = [config for config in configs if config.can_win and _spared(config)]
    if not affected:
        return
    runs = [run for config in affected for run in config.group.runs]
    end = "the target" if runs[0].trial.target else "the end"
    yield (
        f"No failure preceded {end} in {sum(map(_spared, affected))} of {len(runs)}"
        f" runs of {describe_configs(affected, configs)}, so those runs say nothing"
        " about recovery. Raise failures.time_compression, or train for longer."
    )


def check_constant_recovery(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn about runs whose recovery outlasts the time between failures."""
    affected = []
    for config in configs:
        runs = [run.failures for run in config.group.runs if run.failures]
        if any(run.failures > 1 and (run.stall_ratio or 0) >= 1 for run in runs):
            affected.append(config)
    if affected:
        yield (
            "A stall or restart outlasts the mean time between failures in"
            f" {describe_configs(affected, configs)}, so most of the time is spent"
            " recovering. Check that all times in the table failures are in seconds."
        )


def check_both_policies(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn about a ranking under failures whose baseline lacks a recovery policy."""
    remedies = {
        "rollback": "Set failures.checkpoint_seconds.",
        "reform": f'Run it with {RECOVERY_KEY} = "reform" too.',
    }
    for policy, remedy in remedies.items():
        lacking = [
            members[0]
            for members in split_by_condition(configs).values()
            if _baseline_lacks(policy, members)
        ]
        if lacking:
            yield (
                f"The baseline ({REFERENCE}) was not run with recovery {policy}"
                f" ({describe_conditions(lacking, configs)}), which may be its better"
                f" policy, so speedups over it may be overstated. {remedy}"
            )


def _spared(config: ConfigSummary) -> int:
    """Count the runs that could have seen a failure, but did not."""
    runs = config.group.runs
    return sum(not run.failures.failures for run in runs if run.failures)


def _baseline_lacks(policy: str, configs: Sequence[ConfigSummary]) -> bool:
    trials = [config.group.first.trial for config in configs if config.can_win]
    policies = {each.factors.get(RECOVERY_KEY) for each in trials if each.is_reference}
    has_rival = not all(each.is_reference for each in trials)
    in_seconds = all(each.factors.get("failures.unit") == "seconds" for each in trials)
    return bool(policies) and has_rival and in_seconds and policy not in policies
