r"""Fine-tune a Hugging Face causal language model on a text file, on several ranks.

    mpiexec -n 2 python finetune_causal_lm.py book.txt --algorithm adpsgd
    torchrun --nproc-per-node 2 --max-restarts 3 finetune_causal_lm.py book.txt \
        --algorithm diloco --set every=10 --checkpoint state.pt

The script needs `transformers`. It prints the loss on the last tenth of the text before
and after training, and saves the averaged model for `from_pretrained`. With
--checkpoint, SIGTERM makes it save and stop.
"""

import argparse
import json
from pathlib import Path

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

from dsgd_bench.pytorch import (
    DistributedOptimizer,
    get_local_rank,
    get_rank,
    get_world_size,
    load_checkpoint,
    save_checkpoint,
)

MAX_VALIDATION_SEQUENCES = 32
CHECKPOINT_STEPS = 20


def parse_setting(text):
    """Parse "every=10" into a name and a value."""
    name, _, value = text.partition("=")
    try:
        return name, json.loads(value)
    except ValueError:
        return name, value


def parse_arguments():
    """Return the command-line arguments."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("text", type=Path, help="UTF-8 text file")
    add("--model", default="distilbert/distilgpt2", help="model name or folder")
    add("--algorithm", default="adpsgd", help="see dsgd-bench list")
    add("--set", type=parse_setting, action="append", default=[], metavar="KEY=VALUE")
    add("--steps", type=int, default=100, help="steps per rank")
    add("--batch", type=int, default=4, help="sequences per step and rank")
    add("--length", type=int, default=128, help="tokens per sequence")
    add("--lr", type=float, default=5e-5, help="learning rate of AdamW")
    add("--out", type=Path, default=Path("finetuned"), help="folder for the model")
    add("--checkpoint", type=Path, help="file to save to, and to resume from")
    add("--trace", help="folder for a trace, which dsgd-bench report reads")
    return parser.parse_args()


def load_sequences(path, tokenizer, length):
    """Return this rank's training sequences, and the validation sequences."""
    text = path.read_text(encoding="utf-8")
    tokens = torch.tensor(tokenizer(text, verbose=False).input_ids)
    sequences = tokens[: len(tokens) // length * length].view(-1, length)
    split = len(sequences) * 9 // 10
    if split < get_world_size():
        raise SystemExit(f"{path} is too short: use more text or a smaller --length")
    shard = sequences[get_rank() : split : get_world_size()]
    return shard, sequences[split:][:MAX_VALIDATION_SEQUENCES]


@torch.no_grad()
def print_validation_loss(label, model, sequences):
    """Print the mean loss of the sequences, on rank 0."""
    if get_rank() == 0:
        model.eval()
        batches = sequences.to(model.device).split(1)
        loss = sum(model(batch, labels=batch).loss for batch in batches) / len(batches)
        print(f"validation loss {label}: {loss:.3f}", flush=True)


def main():
    """Train, evaluate and save the model."""
    arguments = parse_arguments()
    tokenizer = AutoTokenizer.from_pretrained(arguments.model)
    model = AutoModelForCausalLM.from_pretrained(arguments.model, dtype=torch.float32)
    if torch.cuda.is_available():
        model.cuda(get_local_rank() % torch.cuda.device_count())
    shard, validation = load_sequences(arguments.text, tokenizer, arguments.length)
    print_validation_loss("before", model, validation)

    model.train()
    optimizer = DistributedOptimizer(
        model,
        torch.optim.AdamW(model.parameters(), lr=arguments.lr),
        algorithm=arguments.algorithm,
        trace=arguments.trace,
        stop_signals=["SIGTERM"] if arguments.checkpoint else [],
        **dict(arguments.set),
    )
    checkpoint = arguments.checkpoint
    if checkpoint and checkpoint.exists():
        optimizer.load_state_dict(load_checkpoint(checkpoint))
    with optimizer:
        for step in range(optimizer.steps, arguments.steps):
            torch.manual_seed(step * get_world_size() + get_rank())
            batch = shard[torch.randint(len(shard), [arguments.batch])].to(model.device)
            optimizer.zero_grad()
            loss = model(batch, labels=batch).loss
            loss.backward()
            optimizer.step(loss=loss)
            is_due = optimizer.should_stop or optimizer.steps % CHECKPOINT_STEPS == 0
            if checkpoint and is_due:
                save_checkpoint(optimizer.gather_state_dict(), checkpoint)
            if optimizer.should_stop:
                break

    # Every rank now holds the average of all models.
    print_validation_loss("after", model, validation)
    if get_rank() == 0:
        model.save_pretrained(arguments.out)
        tokenizer.save_pretrained(arguments.out)


if __name__ == "__main__":
    main()
