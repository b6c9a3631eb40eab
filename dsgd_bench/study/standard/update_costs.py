"""One cost of the model update for all simulated trials of a benchmark's folder.

Release 0.5.0 charged a CPU's update on presets without GPUs. Its trials have the same
ids as those with a GPU's update, so only the stored trials tell the two apart.
"""

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.network import CPU_UPDATE
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.reuse.earlier_results import EarlierResults


def check(study: Study, earlier: EarlierResults) -> None:
    """Raise a `ConfigError` if stored trials have these ids, but the other update."""
    planned = {(_shared_setup(x), x.has_corrected_update) for x in study.trials}
    if not any(setup for setup, _ in planned):
        return
    for old in earlier.trials:
        setup = _shared_setup(old)
        if setup and (setup, not old.has_corrected_update) in planned:
            raise ConfigError(
                f"{earlier.folder} has results with another network.update.rate: "
                "use another --results folder"
            )


def _shared_setup(trial: Trial) -> tuple[str, str] | None:
    """Return a trial's size and network, if its id could have either update."""
    network = trial.with_former_update().network
    if trial.benchmark and network and network.update.rate == CPU_UPDATE.rate:
        return trial.benchmark.size, network.name
    return None
