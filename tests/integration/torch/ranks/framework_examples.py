"""Checks of the examples for Trainer, Lightning and Accelerate, on two ranks.

They use a tiny GPT-2, or the model that ``DSGD_BENCH_TEST_MODEL`` names.
"""

import contextlib
import io
import json
import os
import runpy
import shutil
import sys
from types import SimpleNamespace
from unittest import mock

import torch
from mpi4py import MPI
from transformers import ByT5Tokenizer, GPT2Config, GPT2LMHeadModel

from dsgd_bench.pytorch import DistributedOptimizer, get_rank, init_process_group
from tests.support.paths import ROOT

EXAMPLES = ROOT / "examples"
TEXT = "Each rank trains a model of its own, and the ranks average their models. " * 3
LENGTH, BATCH = 8, 1
DILOCO = {"every": 3, "outer_lr": 1.0, "outer_momentum": 0.5}


def create_inputs(folder):
    """Return the arguments that select the text, the model and a learning rate."""
    name = os.environ.get("DSGD_BENCH_TEST_MODEL")
    inputs = SimpleNamespace(text=folder / "text.txt", length=LENGTH, batch=BATCH)
    inputs.model, inputs.lr = (name, 5e-5) if name else (folder / "tiny", 3e-3)
    if get_rank() == 0:
        folder.mkdir()
        inputs.text.write_text(TEXT if name else "abcde" * 11)
        tokenizer = ByT5Tokenizer(extra_ids=0)  # bytes, so it needs no vocabulary file
        sizes = {"n_positions": LENGTH, "n_embd": 16, "n_layer": 1, "n_head": 2}
        tokens = {"vocab_size": len(tokenizer), "bos_token_id": 1, "eos_token_id": 1}
        torch.manual_seed(0)
        GPT2LMHeadModel(GPT2Config(**sizes, **tokens)).save_pretrained(folder / "tiny")
        tokenizer.save_pretrained(folder / "tiny")
    MPI.COMM_WORLD.barrier()
    return inputs


def run_example(script, inputs, out, *options):
    """Run an example for two epochs; return the norms of this rank's gradients."""
    norms, step = [], DistributedOptimizer._step

    def recording_step(optimizer, closure=None, loss=None):
        value = closure and closure()
        norms.append(optimizer.param_groups[0]["params"][0].grad.norm().item())
        return step(optimizer, closure and (lambda: value), loss)

    given = [f"--{k}={v}" for k, v in vars(inputs).items() if k != "text"]
    argv = [script, str(inputs.text), *given, "--epochs=2", f"--out={out}", *options]
    with (
        mock.patch.object(DistributedOptimizer, "_step", recording_step),
        mock.patch.object(sys, "argv", argv),
    ):
        runpy.run_path(str(EXAMPLES / script), run_name="__main__")
    MPI.COMM_WORLD.barrier()
    init_process_group()  # Accelerate's end_training() destroys the group
    return norms


@torch.no_grad()
def load_result(inputs, weights=None):
    """Return the validation loss, and the parameters, of the model in a folder."""
    setup = runpy.run_path(str(EXAMPLES / "causal_lm_setup.py"))
    model, _, validation = setup["load_model_and_data"](inputs)
    model = GPT2LMHeadModel.from_pretrained(weights) if weights else model.eval()
    loss = model(**torch.utils.data.default_collate(validation)).loss.item()
    return loss, [p.clone() for p in model.parameters()]  # they may map the file


def check_example(script, first_checkpoint, folder):
    sys.path.append(str(EXAMPLES))
    inputs = create_inputs(folder)
    before, _ = load_result(inputs)
    for algorithm, settings in {"adpsgd": {}, "diloco": DILOCO}.items():
        out = folder / algorithm
        options = f"--algorithm={algorithm}", f"--settings={json.dumps(settings)}"
        norms = run_example(script, inputs, out, *options)
        after, parameters = load_result(inputs, out)
        first, second = MPI.COMM_WORLD.allgather(norms)
        assert all(one != other for one, other in zip(first, second, strict=True))
        assert after < before
        if get_rank() == 0:
            print(f"{script} {algorithm}: loss {before:.3f} to {after:.3f}", flush=True)
    checkpoint = out / first_checkpoint.format(steps=len(norms) // 2)
    again = run_example(script, inputs, out, *options, f"--resume={checkpoint}")
    assert again == norms[len(norms) // 2 :]
    assert all(map(torch.equal, load_result(inputs, out)[1], parameters))
    MPI.COMM_WORLD.barrier()
    if get_rank() == 0:
        shutil.rmtree(folder)


def the_trainer_example_learns_and_resumes(folder):
    check_example("finetune_trainer.py", "checkpoint-{steps}", folder)


def the_lightning_example_learns_and_resumes(folder):
    check_example("finetune_lightning.py", "epoch=0.ckpt", folder)


def the_accelerate_example_learns_and_resumes(folder):
    check_example("finetune_accelerate.py", "epoch-0", folder)


def the_memory_example_measures_every_framework(folder):
    sys.path.append(str(EXAMPLES))
    argv = ["checkpoint_memory.py", f"--model={create_inputs(folder).model}"]
    with (
        mock.patch.object(sys, "argv", argv),
        contextlib.redirect_stdout(io.StringIO()) as output,
    ):
        runpy.run_path(str(EXAMPLES / argv[0]), run_name="__main__")
    assert output.getvalue().count("peak bytes") == (0 if get_rank() else 6)
