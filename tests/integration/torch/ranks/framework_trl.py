"""Checks of TRL's trainers on two ranks: ``framework_trl.py FOLDER``."""

import sys

import datasets
import pytest
import tokenizers
import torch
import transformers
import trl
from mpi4py import MPI

from dsgd_bench.errors import ConfigError
from dsgd_bench.pytorch import get_rank, init_process_group
from dsgd_bench.pytorch.frameworks.trainer import DistributedTrainer

STEPS, BATCH = 6, 4


class Stall(transformers.TrainerCallback):
    """Keeps rank 1 from its first step until rank 0 has ended its last one."""

    def on_step_begin(self, _args, state, *_, **__):
        if (get_rank(), state.global_step) == (1, 0):
            MPI.COMM_WORLD.recv(source=0)

    def on_step_end(self, _args, state, *_, **__):
        if (get_rank(), state.global_step) == (0, STEPS):
            MPI.COMM_WORLD.send(None, 1)


def text(seed):
    return " ".join(f"w{3 + seed * i % 29}" for i in range(2 + seed % 7))


def create_model():
    torch.manual_seed(0)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_attention_heads": 2}
    config = transformers.LlamaConfig(vocab_size=32, num_hidden_layers=1, **sizes)
    return transformers.LlamaForCausalLM(config)


def train(name, algorithm, balance, *, order=0, **options):
    """Return the weights after an epoch of SFT or DPO."""
    vocabulary = tokenizers.models.WordLevel({f"w{i}": i for i in range(32)}, "w1")
    words = tokenizers.Tokenizer(vocabulary)
    words.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    columns = ["text"] if name == "SFT" else ["prompt", "chosen", "rejected"]
    rows = [
        {key: f" {text(row + i)}" for i, key in enumerate(columns)}
        for row in range(2 * STEPS * BATCH)
    ]
    args = getattr(trl, f"{name}Config")(
        sys.argv[1],
        use_cpu=True,
        bf16=False,
        num_train_epochs=1,
        per_device_train_batch_size=BATCH,
        optim="sgd",
        learning_rate=0.5,
        logging_steps=1 if balance else STEPS,
        save_strategy="no",
        disable_tqdm=True,
    )
    trainer = type(name, (DistributedTrainer, getattr(trl, f"{name}Trainer")), {})(
        model=create_model(),
        args=args,
        train_dataset=datasets.Dataset.from_list(rows).shuffle(order),
        processing_class=transformers.PreTrainedTokenizerFast(
            tokenizer_object=words, pad_token="w0", eos_token="w2"
        ),
        algorithm=algorithm,
        balance=balance,
        **options | ({"ref_model": create_model()} if name == "DPO" else {}),
    )
    trainer.remove_callback(transformers.PrinterCallback)
    assert trainer.train().global_step == STEPS
    return torch.nn.utils.parameters_to_vector(trainer.model.parameters())


if __name__ == "__main__":
    datasets.disable_progress_bars()
    init_process_group("gloo")
    for name in ("SFT", "DPO"):
        for balance in (False, True):
            train(name, "adpsgd", balance, callbacks=[Stall])
        equal = train(name, "allreduce", False)
        torch.testing.assert_close(train(name, "allreduce", {"shares": [1, 3]}), equal)
        print(f"passed: {name}", flush=True)
    with pytest.raises(ConfigError, match="checksum of the data set"):
        train("SFT", "adpsgd", True, order=get_rank())
