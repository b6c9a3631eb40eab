"""Checks of `BalancedSampler` on several ranks, which `rank_checks` runs.

Stragglers are simulated on the sampler's clock, so that no check depends on timing.
"""

import contextlib
import copy
import io
import itertools
import os
import signal
import tempfile
import threading
import time
from collections import Counter
from functools import cache
from itertools import chain
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset, random_split

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError, LoopError
from dsgd_bench.pytorch import (
    BalancedSampler,
    DistributedOptimizer,
    average_metric,
    get_rank,
    get_world_size,
    init_process_group,
    load_checkpoint,
    save_checkpoint,
)
from dsgd_bench.pytorch.balancing import claims, feed, idle_time
from dsgd_bench.pytorch.job import world
from tests.integration.torch.ranks import rank_checks
from tests.support import manual
from tests.support.sweeps import sweep

RANK, SIZE = get_rank(), get_world_size()


def gather(value):
    return world.connect().gather(value)


def make_data(samples):
    stream = torch.Generator().manual_seed(0)
    x = torch.randn(samples, 6, generator=stream, dtype=torch.float64)
    return TensorDataset(torch.arange(samples), x, x.sum(1, keepdim=True).sin())


def make_model():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 1)).double()


def make_adamw(model):
    return torch.optim.AdamW(model.parameters(), lr=0.01)


def token_loss(model, indices, x, y):
    """Return a mean over terms, of which a sample has 0 to 3, and their number."""
    tokens = (indices % 4).double()
    return (tokens @ (model(x) - y).square()[:, 0]) / tokens.sum(), tokens.sum()


class Loop:
    """An ordinary script, which records its samples and has a simulated clock."""

    def __init__(self, samples, algorithm, batch_size=8, settings=None, **options):
        self.data, self.model = make_data(samples), make_model()
        settings = dict(settings or {})
        if settings.pop("sharded", False):
            from torch.distributed.fsdp import fully_shard

            fully_shard(self.model, mesh=pair_mesh())
        self.passes = options.get("accumulation_steps", 1)
        self.sampler = BalancedSampler(self.data, batch_size, **options)
        self.loader = DataLoader(self.data, batch_sampler=self.sampler)
        self.optimizer = DistributedOptimizer(
            self.model,
            make_adamw(self.model),
            algorithm,
            sampler=self.sampler,
            **settings,
        )
        self.now, self.steps, self.sizes = 0.0, [], []
        self.cost = lambda _step: 1.0
        self.sleep, self.by_tokens = 0.0, False

    @contextlib.contextmanager
    def block(self):
        clock = SimpleNamespace(perf_counter=lambda: self.now)
        with mock.patch.object(feed, "time", clock), self.optimizer:
            yield

    def epoch(self, epoch=None):
        """Train for an epoch, and yield after each step."""
        if epoch is not None:
            self.sampler.set_epoch(epoch)
        used, options = [], {}
        for index, (indices, x, y) in enumerate(self.loader, 1):
            if self.by_tokens:
                loss, options["weight"] = token_loss(self.model, indices, x, y)
            else:
                loss = (self.model(x) - y).square().mean()
            (loss / self.passes).backward()
            self.now += len(x) * self.cost(len(self.steps))
            time.sleep(self.sleep)
            used += indices.tolist()
            self.sizes.append(len(x))
            if index % self.passes == 0:
                self.optimizer.step(**options)
                self.optimizer.zero_grad()
                self.steps.append(used)
                used = []
                yield
        assert not used

    def train(self, epochs):
        with self.block():
            for epoch in range(0 if self.optimizer.serves else epochs):
                list(self.epoch(epoch))
        return self

    def counts(self):
        """Return how often all ranks together have trained on each sample."""
        return Counter(chain(*chain(*gather(self.steps))))

    def assert_covers(self, epochs):
        assert self.counts() == dict.fromkeys(range(len(self.data)), epochs)

    def assert_equals_one_process(self):
        model = make_model()
        adamw = make_adamw(model)
        for parts in zip(*filter(None, gather(self.steps)), strict=True):
            indices, x, y = self.data[list(chain(*parts))]
            adamw.zero_grad()
            if self.by_tokens:
                token_loss(model, indices, x, y)[0].backward()
            else:
                (model(x) - y).square().mean().backward()
            adamw.step()
        assert_same_model(self.model, model)


def assert_same_model(model, expected):
    for own, other in zip(model.parameters(), expected.parameters(), strict=True):
        whole = own.full_tensor() if hasattr(own, "full_tensor") else own
        assert (whole - other).abs().max() < 1e-10


@cache
def process_group():
    init_process_group("gloo")


@cache
def pair_mesh():
    from torch.distributed.device_mesh import init_device_mesh

    process_group()
    names = ("worker", "shard")
    return init_device_mesh("cpu", (SIZE // 2, 2), mesh_dim_names=names)["shard"]


class Prefetching:
    """A loader that draws `depth` batches ahead, as one with processes does."""

    def __init__(self, loader, depth):
        self._loader, self._depth = loader, depth

    def __iter__(self):
        batches = iter(self._loader)
        queue = [next(batches, None) for _ in range(self._depth)]
        while queue.append(next(batches, None)) or queue[0] is not None:
            yield queue.pop(0)


def moving_straggler(step):
    """Rank 0 is four times slower, then the last rank, and then none."""
    return 4.0 if {0: 0, 1: SIZE - 1}.get(step // 20) == RANK else 1.0


def allreduce_equals_one_process():
    """With a straggler that moves, loaders of different depths, and short batches."""
    for rest, depth, by_tokens in [(13, 0, False), (1, 1 + RANK, False), (5, 0, True)]:
        loop = Loop(32 * 8 * SIZE + rest, "allreduce")
        loop.cost, loop.by_tokens = moving_straggler, by_tokens
        loop.loader = Prefetching(loop.loader, depth)
        loop.train(2).assert_covers(2)
        loop.assert_equals_one_process()
        first, *_, last = gather(loop.sizes)
        assert 2 * first[18] < 8 < last[18]
        assert 2 * last[39] < 8 < first[39]
        assert first[62] == last[62] == 8


def short_steps_share_their_reports():
    """The shares still follow a straggler: after two steps, and when it has moved."""
    for algorithm in ("diloco", "allreduce"):
        loop = Loop(75 * 8 * SIZE, algorithm)
        loop.cost = lambda step: 1e-3 * moving_straggler(step // 2)
        with loop.block():
            fabric = loop.sampler._balancing._fabric
            with mock.patch.object(fabric, "averaging", wraps=fabric.averaging) as sent:
                list(loop.epoch())
        assert sent.call_count < 30
        first, *_, last = gather(loop.sizes)
        assert 2 * first[2] < 8 < last[2]
        assert 2 * last[60] < 8 < first[60]
        loop.assert_covers(1)
    loop.assert_equals_one_process()


@contextlib.contextmanager
def warns(text, *, when):
    """Expect one warning with `text` from rank 0 `when` true, and otherwise none."""
    world.warn_once.cache_clear()
    with contextlib.redirect_stderr(io.StringIO()) as printed:
        yield
    assert printed.getvalue().count(text) == (when and RANK == 0)


def a_batch_of_one_sample_is_reported():
    for case in ("allreduce", 1), ("allreduce", 2), ("adpsgd", 1):
        with warns("less than a batch of 1 sample", when=case == ("allreduce", 1)):
            Loop(4 * SIZE + 1, *case).train(1).assert_covers(1)


def clipping_before_the_average_is_reported():
    for clips in (False, True):
        settings = {"overlap_backward": not clips}
        loop = Loop(32 * SIZE, "allreduce", settings=settings, accumulation_steps=2)

        def clip(*_, model=loop.model):
            nn.utils.clip_grad_norm_(model.parameters(), 1e9)

        if clips:
            loop.optimizer.register_step_pre_hook(clip)
        with warns("replace clip_grad_norm_", when=clips):
            loop.train(1)


def a_lost_position_is_reported():
    loop = Loop(16 * SIZE, "allreduce")
    with loop.block():
        middle, end = [loop.optimizer.state_dict() for _ in loop.epoch()]
    plain = DistributedOptimizer(loop.model, make_adamw(loop.model))
    for state in middle, end:
        with warns("saved in mid-epoch with load balancing", when=state is middle):
            plain.load_state_dict(state)
    del end["sampler"]
    for state in middle, end:
        with warns("saved without load balancing", when=state is end):
            loop.optimizer.load_state_dict(state)


def an_unfinished_first_period_is_reported():
    for every in (2, 3):
        with warns("within its first period", when=every == 3):
            Loop(16 * SIZE, "diloco", settings={"every": every}).train(1)


def workers_that_train_alone_are_reported():
    for alpha in (0.5, 1):
        with warns("trains alone", when=alpha == 1):
            Loop(16 * SIZE, "diloco", settings={"every": 2, "alpha": alpha}).train(1)


def an_ignored_stop_signal_is_reported():
    for obeys in (False, True):
        loop = Loop(48 * SIZE, "allreduce", settings={"stop_signals": "SIGUSR1"})
        with warns("read should_stop", when=not obeys), loop.block():
            signal.raise_signal(signal.SIGUSR1)
            for _ in loop.epoch():
                if obeys and loop.optimizer.should_stop:
                    break


def accumulation_takes_the_steps_of_equal_shares():
    for rest in (18, 19):
        samples, options = 12 * 24 * SIZE + rest, {"accumulation_steps": 3}
        loop, equal = (Loop(samples, "allreduce", **options) for _ in range(2))
        loop.cost = moving_straggler
        loop.train(1).assert_covers(1)
        assert min(gather(loop.sizes[30])) < 4
        assert set(equal.train(1).sizes[:36]) == {8}
        assert_same_model(loop.model, equal.model)
        if rest % 3 == 0:
            loop.assert_equals_one_process()


def unequal_shares_keep_the_overlap():
    loop = Loop(20 * 8 * SIZE + 5, "allreduce", settings={"overlap_backward": True})
    loop.cost = moving_straggler
    with loop.block():
        list(loop.epoch())
        overlap = loop.optimizer._run.overlap
    assert (overlap.overlapped_steps, overlap.repeated_steps) == (20, 0)
    loop.assert_equals_one_process()


def fixed_shares_and_limits_are_kept():
    loop = Loop(100 * SIZE, "allreduce", 4 + SIZE - 1, shares=[1] * (SIZE - 1) + [9])
    loop.train(1).assert_equals_one_process()
    assert loop.sizes[0] < 4 or RANK == SIZE - 1
    loop = Loop(160 * SIZE + 3, "allreduce", max_batch_size=9)
    loop.cost = moving_straggler
    loop.train(1).assert_equals_one_process()
    assert max(gather(max(loop.sizes))) == 9


def other_algorithms_cover_each_epoch_once():
    for name in ("dasgd", "diloco", "sgp", "odsgd"):
        loop = Loop(6 * 8 * SIZE + 1, name)
        loop.cost = moving_straggler
        loop.train(2).assert_covers(2)


def a_busy_rank_holds_nobody_up():
    """Rank 0 stays in its first batch until the others have ended two epochs."""
    done = world.connect().notifications()
    for claims_ahead in (False, True):
        loop = Loop(40 * 8 + 3, "adpsgd")
        with loop.block():
            loop.sampler._balancing.feed.division._counter._claims_ahead = claims_ahead
            for _ in chain(loop.epoch(), loop.epoch()):
                if RANK == 0 and len(loop.steps) == 1:
                    assert all(done.receive(120) for _ in range(1, SIZE))
            if RANK:
                done.send(0, 0)
        loop.assert_covers(2)
        assert RANK or len(loop.steps) <= 2 + claims_ahead
    done.close()


def loader_processes_lose_no_sample():
    for algorithm in ("allreduce", "adpsgd"):
        loop = Loop(14 * 8 * SIZE + 5, algorithm)
        loop.cost = moving_straggler
        options = {"num_workers": 1, "persistent_workers": algorithm == "adpsgd"}
        loop.loader = DataLoader(loop.data, batch_sampler=loop.sampler, **options)
        with loop.block():
            if RANK == 0:
                next(iter(loop.loader))
            for epoch in (3, 4):
                list(loop.epoch(epoch))
        loop.assert_covers(2)
        if algorithm == "allreduce":
            loop.assert_equals_one_process()


def check_resuming(algorithm, settings=None, *, gathers=True, in_block=False):
    """Save while ranks hold batches, and while the first is an epoch behind."""
    samples, group = 10 * 8 * SIZE + 3, 2 if settings else 1
    loop = Loop(samples, algorithm, settings=settings)
    loop.loader, optimizer = Prefetching(loop.loader, 2), loop.optimizer
    is_behind = group > RANK and not ALGORITHMS[algorithm].end_together
    with loop.block():
        if not optimizer.serves:
            if not is_behind:
                list(loop.epoch(0))
            next(loop.epoch(0 if is_behind else 1))
            state = optimizer.gather_state_dict() if gathers else optimizer.state_dict()
    if gathers:
        state = next(filter(None, gather(None if optimizer.serves else state)))
    resumed = Loop(samples, algorithm, settings=settings)
    resumed.steps = loop.steps
    if not in_block:
        resumed.optimizer.load_state_dict(copy.deepcopy(state))
    with resumed.block():
        if in_block:
            next(resumed.epoch(7))
            resumed.steps.pop()
            resumed.optimizer.load_state_dict(copy.deepcopy(state))
        assert resumed.sampler.epoch == 1
        for epoch in range(resumed.sampler.epoch, 0 if optimizer.serves else 3):
            list(resumed.epoch(epoch))
    resumed.assert_covers(3)
    if algorithm == "allreduce":
        resumed.assert_equals_one_process()
    return state


def checkpoints_resume_in_mid_epoch():
    for algorithm in ("allreduce", "adpsgd"):
        check_resuming(algorithm)
        check_resuming(algorithm, gathers=False, in_block=True)
    for algorithm in ("asgd", "ssgd"):
        check_resuming(algorithm)


def a_checkpoint_keeps_the_batch_that_was_claimed_ahead():
    """Across nodes, a worker has claimed its next batch before its loader draws it."""
    loop = Loop(10 * 8 * SIZE, "adpsgd")
    with loop.block():
        loop.sampler._balancing.feed.division._counter._claims_ahead = True
        next(loop.epoch())
        state = loop.optimizer.state_dict()
    assert len(state["sampler"]["carried"]) == 8 * SIZE
    resumed = Loop(len(loop.data), "adpsgd")
    resumed.steps = loop.steps
    resumed.optimizer.load_state_dict(state)
    resumed.train(1).assert_covers(1)


class Endless:
    """A batch sampler that never ends, so that loader processes never restart."""

    def __init__(self, sampler):
        self._sampler = sampler

    def __iter__(self):
        while True:
            yield from self._sampler


def a_loader_may_prefetch_across_epochs():
    """The script sets an epoch after the loader has begun it, and saves near an end."""
    for algorithm, steps in itertools.product(("allreduce", "adpsgd"), (4, 9)):
        options = {"shares": [*range(1, SIZE + 1)]} if algorithm == "allreduce" else {}
        loop, resumed = (Loop(40 * SIZE - 3, algorithm, **options) for _ in range(2))
        endless = Endless(loop.sampler)
        loop.loader = DataLoader(
            loop.data, batch_sampler=endless, num_workers=1, prefetch_factor=steps - 2
        )
        with loop.block():
            for step, _ in zip(range(1, steps + 1), loop.epoch(0), strict=False):
                if step == 5 and algorithm == "allreduce":
                    assert loop.sampler.epoch == 1
                    loop.sampler.set_epoch(1)
            state = loop.optimizer.state_dict()
        resumed.steps = loop.steps
        resumed.optimizer.load_state_dict(state)
        resumed.train(4).assert_covers(4)
        if algorithm == "allreduce":
            resumed.assert_equals_one_process()


def batch_norm_gets_two_samples():
    """Also in an epoch's last batch, and in one that is too short for all ranks."""
    cases = itertools.product(("allreduce", "adpsgd"), (3, 4), (1, SIZE + 1))
    for algorithm, batch_size, rest in sweep(cases):
        model = nn.Sequential(make_model(), nn.BatchNorm1d(1).double())
        with mock.patch.dict(globals(), make_model=lambda model=model: model):
            loop = Loop(8 * batch_size * SIZE + rest, algorithm, batch_size)
        loop.cost = lambda _: 100.0 if RANK == 0 else 1.0
        with loop.block():
            list(loop.epoch())
            loop.assert_covers(1)
            assert RANK or algorithm != "allreduce" or loop.sizes[4] == 2
            state = loop.optimizer.state_dict()
            state["sampler"] |= {"epoch": 0, "offset": len(loop.data) - 3}
            loop.optimizer.load_state_dict(state)
            list(loop.epoch())


def ranks_may_skip_their_own_batches():
    def kept(loader, skipped):
        for number, batch in enumerate(loader):
            if number % 7 in (1, 3):
                skipped.append(batch[0].tolist())
            else:
                yield batch

    for depth in (0, 2):
        loop = Loop(60 * 8 * SIZE, "adpsgd")
        loop.loader = kept(Prefetching(loop.loader, depth), loop.steps)
        loop.train(1).assert_covers(1)


def run_recipe(algorithm, path, batch_size, fails_after=None):
    """Run the manual's loop, and return the step and the metric of each evaluation."""
    page = manual.HOW_TO / "training-loop.md"
    (recipe,) = (x for x in manual.code_blocks(page, "python") if "INTERVAL" in x)
    data, model, printed = make_data(40 * SIZE + 5), make_model(), []
    sampler = BalancedSampler(data, batch_size)

    def compute_loss(model, batch):
        time.sleep(0.002 * (RANK == 1))
        return (model(batch[1]) - batch[2]).square().mean()

    def save(state, path):
        if len(printed) <= (fails_after or len(printed)):
            save_checkpoint(state, path)

    names = {"itertools": itertools, "os": os, "torch": torch, "path": path}
    names |= {"DistributedOptimizer": DistributedOptimizer, "algorithm": algorithm}
    names |= {"OneCycleLR": torch.optim.lr_scheduler.OneCycleLR}
    names |= {"save_checkpoint": save, "load_checkpoint": load_checkpoint}
    names |= {"model": model, "adamw": make_adamw(model), "compute_loss": compute_loss}
    names |= {"sampler": sampler, "loader": DataLoader(data, batch_sampler=sampler)}
    names |= {"validate": lambda _: (RANK, 1), "average_metric": average_metric}
    names |= {"STEPS": 22, "INTERVAL": 6, "print": lambda *row: printed.append(row)}
    exec(recipe, names)
    workers = names["optimizer"].workers
    first, *others = gather(printed)[:workers]
    assert others == [first] * (workers - 1)
    assert {metric for _, metric in first} == {(workers - 1) / 2}
    assert RANK or names["scheduler"].last_epoch == 22
    return [step for step, _ in first]


def the_manuals_loop_evaluates_together_and_resumes():
    """Under `allreduce` an epoch has six steps, so intervals and epochs coincide."""
    algorithms = "allreduce", "diloco", "dasgd", "adpsgd", "osgp", "asgd", "odsgd"
    for algorithm in sweep(algorithms):
        with tempfile.TemporaryDirectory() as folder:
            path = Path(gather(folder)[0], "state.pt")
            steps = run_recipe(algorithm, path, 8, fails_after=1)
            resumed = run_recipe(algorithm, path, 4)
        assert all(a // 6 < b // 6 or b >= 22 for a, b in itertools.pairwise(steps))
        assert resumed[0] > steps[0]
        assert min(resumed[-1], steps[-1]) >= 22
        if ALGORITHMS[algorithm].end_together:
            assert [steps[0], *resumed] == steps == [6, 12, 18, 22]
    # With three times the batch, the last step passes the end of the schedule.
    with tempfile.TemporaryDirectory() as folder:
        path = Path(gather(folder)[0], "state.pt")
        run_recipe("allreduce", path, 8, fails_after=1)
        assert run_recipe("allreduce", path, 24) == [12, 18, 24]


def a_checkpoint_resumes_with_other_ranks_and_batches():
    loop = Loop(10 * 8 * SIZE + 3, "adpsgd")
    with loop.block():
        next(loop.epoch(0))
    state = gather(loop.optimizer.gather_state_dict())[0]
    state["algorithm"] = "asgd"  # its server leaves one worker fewer
    resumed = Loop(len(loop.data), "asgd", 5)
    resumed.steps = loop.steps
    resumed.optimizer.load_state_dict(state)
    resumed.train(2).assert_covers(2)


def workers_of_several_ranks_are_balanced():
    for settings in ({"ranks_per_worker": 2}, {"sharded": True}):
        loop = Loop(12 * 8 * SIZE + 5, "allreduce", settings=settings)
        loop.cost = moving_straggler
        loop.train(1).assert_equals_one_process()
        assert min(gather(loop.sizes[10])) < 4
        for algorithm in ("allreduce", "adpsgd"):
            check_resuming(algorithm, settings, gathers="sharded" not in settings)


def an_epoch_may_end_early():
    for algorithm in ("allreduce", "adpsgd"):
        loop = Loop(20 * 8 * SIZE, algorithm)
        loop.loader = Prefetching(loop.loader, 3)
        with loop.block():
            next(loop.epoch())
            loop.steps.clear()
            list(loop.epoch())
            assert loop.sampler.epoch == 1
        loop.assert_covers(1)


def schedules_follow_all_ranks():
    loop = Loop(20 * 8 * SIZE, "adpsgd")
    loop.sleep, total = 0.01 * (RANK == 0), 2 * loop.sampler.steps_per_epoch
    schedule = torch.optim.lr_scheduler.OneCycleLR(loop.optimizer, 0.01, total)
    with loop.block():
        for _ in chain(loop.epoch(), loop.epoch()):
            loop.sampler.step_scheduler(schedule)
            assert schedule.last_epoch == loop.optimizer.global_steps // SIZE
    assert loop.sampler.steps == total == 2 * len(loop.loader)


def a_schedule_of_own_steps_is_reported():
    schedules = torch.optim.lr_scheduler
    for is_local in (True, False):
        loop, errors = Loop(30 * 8, "adpsgd"), []
        progress = loop.sampler if not is_local else None
        schedule = schedules.LambdaLR(
            loop.optimizer, lambda own, s=progress: 1 / (1 + (s.steps if s else own))
        )
        with loop.block():
            try:
                for _ in loop.epoch():
                    schedule.step()
                    if RANK:  # rank 0 takes all other batches
                        break
            except LoopError as error:
                errors.append(str(error))
        is_reported = "LambdaLR counts this rank's steps" in "".join(errors)
        assert is_reported == (is_local and RANK == 0)


def warnings_of(algorithm, in_step=None):
    """Return the warnings of equally many steps, in which rank 0 is slower.

    On the loop's simulated clock, the ranks end together only if they meet `in_step`.
    """
    world.warn_once.cache_clear()
    model, printed, pace = make_model(), io.StringIO(), 1 if RANK or in_step else 2
    optimizer = DistributedOptimizer(model, make_adamw(model), algorithm)

    def now():
        is_loop = threading.current_thread() is threading.main_thread()
        return pace * optimizer.steps if is_loop else time.perf_counter()

    with (
        mock.patch.multiple(idle_time, MIN_IDLE_SECONDS=0.0, MIN_IDLE_SHARE=0.0),
        mock.patch.object(idle_time, "time", SimpleNamespace(perf_counter=now)),
        contextlib.redirect_stderr(printed),
        optimizer,
    ):
        for _ in range(12):
            model(torch.full([6], RANK).double()).sum().backward()
            optimizer.step()
            if in_step:
                in_step(optimizer._idle)
    return "".join(gather(printed.getvalue())).splitlines()


def all_reduce_until_observed(timer):
    """Let the others wait for rank 0 until a timer's thread, if any, has seen that."""
    while True:
        time.sleep(0.02 * (RANK == 0))
        flags = torch.tensor([timer._observer is None, timer._in_torch > 0]).float()
        torch.distributed.all_reduce(flags)
        if flags.any():
            return


def a_lost_gain_is_reported_once():
    process_group()
    for in_step, remedy in [
        (None, "with a BalancedSampler"),
        (lambda _: average_metric(1.0), "averaged() in every step"),
        (all_reduce_until_observed, "torch.distributed"),
    ]:
        (line,) = warnings_of("adpsgd", in_step)
        assert "% of their time" in line
        assert remedy in line
    assert not warnings_of("allreduce")


def differing_samplers_are_rejected():
    def enter(data, **options):
        model, sampler = make_model(), BalancedSampler(data, 4, **options)
        given = None if options == {"shuffle": True} and RANK else sampler
        DistributedOptimizer(model, make_adamw(model), sampler=given).start()

    data, seeded = make_data(50), torch.Generator().manual_seed(RANK)
    for pattern, own, options in [
        ("length of the data set is 50 on rank 0 but 51", make_data(50 + RANK), {}),
        ("seed is 0 on rank 0 but 1 on rank 1", data, {"seed": RANK}),
        ("checksum of the data set", random_split(data, [40, 10], seeded)[0], {}),
        ("checksum of the data set", TensorDataset(torch.ones(50) + RANK), {}),
        ("checksum of the data set", [{"x": [i + RANK]} for i in range(50)], {}),
        ("sampler= is given on rank 0 but missing", data, {"shuffle": True}),
        ("one step of . ranks needs", make_data(SIZE - 1), {}),
        ("cannot hold a global batch", data, {"max_batch_size": 3}),
        ("shares has 1 entries", data, {"shares": [1]}),
    ]:
        with pytest.raises(ConfigError, match=pattern):
            enter(own, **options)
    with pytest.raises(ConfigError, match="every rank takes batches of 8"):
        Loop(50, "adpsgd", max_batch_size=[7] + [99] * (SIZE - 1))


def too_many_epochs_are_rejected():
    with mock.patch.object(claims, "COUNTERS_PER_WORKER", 1):
        loop = Loop(8 * SIZE, "adpsgd")
        with loop.block():
            for _ in range(SIZE):
                list(loop.epoch())
            with pytest.raises(LoopError, match=f"can run {SIZE} epochs"):
                list(loop.epoch())


def differing_epochs_are_rejected():
    loop = Loop(5 * 8 * SIZE, "allreduce")
    with loop.block(), pytest.raises(LoopError, match="with the same epoch"):
        list(loop.epoch(RANK))


if __name__ == "__main__":
    rank_checks.main(globals())
