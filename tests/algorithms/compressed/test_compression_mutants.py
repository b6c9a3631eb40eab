"""Mutation tests for the compressed algorithms.

As in `test_paper_mutants.py`, each mutant names the test that it must fail.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial, partialmethod
from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.errors import FabricError
from dsgd_bench.exchanges.codecs import CODECS, Codec, CodecName
from dsgd_bench.exchanges.gossip import compressed_push_sum
from dsgd_bench.exchanges.gossip.compressed_gossip import (
    DifferenceGossip,
    PhaseEstimates,
)
from dsgd_bench.exchanges.pairwise.quantized_replicas import QuantizedReplicas
from dsgd_bench.testing.violations import ContractError
from tests.algorithms.compressed import (
    test_adpsgd_quantized,
    test_choco,
    test_sgp_compressed,
)
from tests.support.worlds import VirtualRanks


def assert_fails(check: Callable[..., None], *arguments: Any) -> None:
    with pytest.raises((AssertionError, ContractError, FabricError)):
        check(*arguments)


# --- compressed differences


def test_detects_estimate_updated_with_uncompressed_difference(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The mutant adds the exact difference to its estimate, not the decoded one."""
    add_up = DifferenceGossip._update_estimates

    def exact(differences: DifferenceGossip, known: PhaseEstimates, turn: int) -> None:
        sent = known.estimate + differences._difference
        add_up(differences, known, turn)
        known.estimate[:] = sent

    monkeypatch.setattr(DifferenceGossip, "_update_estimates", exact)
    assert_fails(
        test_choco.test_sender_and_receiver_keep_same_estimate,
        VirtualRanks(),
        3,
        "topk",
    )
    assert_fails(
        test_sgp_compressed.test_sender_and_receiver_keep_same_estimate,
        VirtualRanks(),
        3,
        "topk",
    )


def test_detects_one_estimate_shared_by_all_phases(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """This is correct only on a static graph; otherwise receivers miss differences."""
    make = DifferenceGossip.__init__

    def forgetful(differences: DifferenceGossip, *args: Any, **kwargs: Any) -> None:
        make(differences, *args, **kwargs)
        first, cycle = differences._cycle[0], differences._cycle
        cycle[:] = [
            replace(known, estimate=first.estimate, weighted_sum=first.weighted_sum)
            for known in cycle
        ]

    monkeypatch.setattr(DifferenceGossip, "__init__", forgetful)
    whole = test_sgp_compressed.test_uncompressed_matches_sgp
    whole(VirtualRanks(), 3, "star")
    assert_fails(whole, VirtualRanks(), 3, "one-peer-exponential")


def test_detects_compressed_push_sum_weight(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def coded(packet: Array, codec: CodecName, share: float) -> Codec:
        return CODECS[codec](packet, share)

    monkeypatch.setattr(compressed_push_sum, "PushSumCodec", coded)
    recursion = test_sgp_compressed.test_models_follow_the_recursion
    assert_fails(recursion, VirtualRanks(), 3, "bfloat16", "star")


# --- modulo quantization


def test_detects_residues_overwritten_before_being_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The mutant re-encodes its model without applying its neighbors' writes first."""
    once = test_adpsgd_quantized.test_remote_changes_are_applied_once
    once("int16")
    monkeypatch.setattr(QuantizedReplicas, "_apply_pending", lambda *_: None)
    assert_fails(once, "int16")


def test_detects_residue_overflow(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The mutant works at similar speeds, but a straggler loses received updates."""
    average = QuantizedReplicas._average_parts

    def careless(replicas: QuantizedReplicas, neighbor: int, full: bool) -> Any:
        return average(replicas, neighbor, False)

    monkeypatch.setattr(QuantizedReplicas, "_average_parts", careless)
    test_adpsgd_quantized.test_remote_changes_are_applied_once("int8")
    slow = test_adpsgd_quantized.test_reaches_consensus_with_50x_straggler
    far = (
        test_adpsgd_quantized.test_pending_changes_do_not_overflow_while_owner_computes
    )
    assert_fails(slow, "int8", 1.0)
    assert_fails(far, VirtualRanks(), "int8")


def test_detects_model_replaced_by_its_quantized_value(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The mutant drops the quantization error instead of carrying it forward."""

    def rounded(move: Callable[..., Any], replicas: Any, part: Any, *rest: Any) -> Any:
        part.model[:] = replicas._grid * np.rint(part.model / replicas._grid)
        return move(replicas, part, *rest)

    for name in ("_average_part", "_apply_pending"):
        mutant = partialmethod(partial(rounded, getattr(QuantizedReplicas, name)))
        monkeypatch.setattr(QuantizedReplicas, name, mutant)
    meet = test_adpsgd_quantized.test_averaged_models_agree_within_one_quantization_step
    assert_fails(meet, "int8", 0.0)
