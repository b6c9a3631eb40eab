"""One cost of the model update for all simulated trials of a benchmark's folder.

Release 0.5.0 charged a CPU's update on presets without GPUs. Its trials have the same
ids as those with a GPU's update, so only the stored trials tell the two apart.
"""

from msgspec import structs

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.network import CPU_UPDATE
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.reuse.earlier_results import EarlierResults


def recognize(study: Study, earlier: EarlierResults) -> Study:
    """Return the study with a CPU's update wherever the stored trials have one.

    Raises
    ------
    ConfigError
        If the study asks for a CPU's update, and the stored trials have a GPU's.
    """
    if earlier.is_query or not any(map(_shared_setup, study.trials)):
        return study
    found = {(_shared_setup(old), old.has_corrected_update) for old in earlier.trials}

    def adopted(trial: Trial) -> Trial:
        setup = _shared_setup(trial)
        if not setup or (setup, not trial.has_corrected_update) not in found:
            return trial
        if not trial.has_corrected_update:
            raise ConfigError(
                f"{earlier.folder} has results with another network.update.rate: "
                "use another --results folder"
            )
        return trial.with_former_update()

    continued = tuple(map(adopted, study.trials))
    if continued != study.trials:
        earlier.notify(
            f"warning: the results in {earlier.folder} charge a CPU's model "
            "update, and so do further trials there: for a GPU's, use another "
            "--results folder"
        )
    return structs.replace(study, trials=continued)


def _shared_setup(trial: Trial) -> tuple[str, str] | None:
    """Return a trial's size and network, if its id could have either update."""
    network = trial.with_former_update().network
    if trial.benchmark and network and network.update.rate == CPU_UPDATE.rate:
        return trial.benchmark.size, network.name
    return None
