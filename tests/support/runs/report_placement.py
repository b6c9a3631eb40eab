"""Studies with given rank placements."""

from typing import Any

import msgspec
from msgspec import structs

from dsgd_bench import report
from dsgd_bench.host.placement import LocalPlacement, combine_placements
from dsgd_bench.spec.trial import ComputeSpec
from tests.support.runs import synthetic


def placements(*cores: str) -> Any:
    """Return the placement of ranks on one node, as stored in a trace."""
    result = [
        LocalPlacement(host="node1", cpus=core, cores=core, threads=1, gpu="")
        for core in cores
    ]
    return msgspec.to_builtins(combine_placements(result))


def study_with_provenance(tmp_path, **provenance):
    """Return the report's only study, of one toy run with this provenance."""
    trial = structs.replace(synthetic.make_trial(ranks=4), compute=ComputeSpec())
    toy = synthetic.make_trace(trial)
    toy.provenance = {**synthetic.PROVENANCE, **provenance}
    synthetic.save(toy, tmp_path / "toy")
    (result,) = report.read_report(tmp_path / "toy").studies
    return result


def warnings_of_kind(result, kind: str) -> list[str]:
    return [warning.text for warning in result.warnings if warning.kind == kind]
