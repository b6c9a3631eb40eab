"""The names of the answer's table, applied to the details of a benchmark's report.

Files for programs keep the labels that all studies have.
"""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.report.standard.grid import ResultGrid
from dsgd_bench.report.standard.places import name_size
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables.numbers import TIMES


def relabel(
    configs: Sequence[ConfigSummary], grid: ResultGrid
) -> tuple[ConfigSummary, ...]:
    """Return the configurations with the names of their forms, conditions and sizes."""
    renamed = {}
    for (condition, size), entries in grid.entries.items():
        case = name_size(size, grid.sizes) if len(grid.sizes) > 1 else ""
        for entry in entries:
            if config := entry.config:
                name = entry.form.title
                if entry.accumulation > 1:
                    name += f" {TIMES}{entry.accumulation}"
                runs = (
                    replace(
                        run, trial=replace(run.trial, label=name, slowdown=condition)
                    )
                    for run in config.group.rows
                )
                group = RunGroup(tuple(runs))
                renamed[id(config)] = replace(
                    config, group=group, algorithm=name, case=case
                )
    return tuple(renamed[id(config)] for config in configs)


def replace_configs(study: StudyReport, shown: Sequence[ConfigSummary]) -> StudyReport:
    """Return a report whose verdicts and checks refer to relabeled configurations."""
    new = dict(zip(map(id, study.configs), shown, strict=True))
    verdicts = (
        replace(
            each,
            configs=tuple(new[id(config)] for config in each.configs),
            winner=new.get(id(each.winner)),
            tied=tuple(new[id(config)] for config in each.tied),
        )
        for each in study.verdicts
    )
    labels = {
        run.trial.id: ", ".join(filter(None, (x.algorithm, x.case, run.trial.slowdown)))
        + f", repeat {run.trial.repeat}"
        for x in shown
        for run in x.group.rows
    }
    verified = (
        replace(x, label=labels.get(x.trial_id, x.label)) for x in study.verified
    )
    return replace(
        study, configs=tuple(shown), verdicts=tuple(verdicts), verified=tuple(verified)
    )
