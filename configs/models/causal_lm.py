"""Workload that fine-tunes a Hugging Face causal language model on a text file.

Needs ``pip install torch transformers``. See torch-causal-lm.toml.
"""

from pathlib import Path

from dsgd_bench.errors import ConfigError

VALIDATION_DIVISOR = 10
"""The last 1 / `VALIDATION_DIVISOR` of the sequences is the validation set."""


def make(model: str = "distilbert/distilgpt2", text: str = "", length: int = 64):
    """Return a pretrained model with the text's consecutive token sequences.

    Parameters
    ----------
    model : str
        Name of a model on the Hugging Face Hub, or a folder from ``save_pretrained``.
    text : str
        Path of a UTF-8 text. If empty, Python's built-in language reference is used.
    length : int
        Sequence length in tokens.
    """
    # Imported here, so that reading the study needs neither library.
    import torch
    import transformers

    transformers.logging.disable_progress_bar()
    tokenizer = transformers.AutoTokenizer.from_pretrained(model)
    tokens = tokenizer(read_text(text), verbose=False)["input_ids"]
    if not 2 <= length <= len(tokens) // 2:
        raise ConfigError(
            f"problem.length is {length}, and the text has {len(tokens)} tokens: use a "
            "length from 2 to half of that"
        )
    sequences = torch.tensor(tokens).unfold(0, length, length)
    held_out = max(1, len(sequences) // VALIDATION_DIVISOR)
    network = transformers.AutoModelForCausalLM.from_pretrained(model)
    network.config.use_cache = False
    return {
        "model": network,  # it shifts the labels and computes its own loss
        "train": torch.utils.data.TensorDataset(sequences[:-held_out]),
        "validation": torch.utils.data.TensorDataset(sequences[-held_out:]),
        "collate": collate,
        "evaluation_batch": 4,
        "precision": "float32",  # on a GPU, --precision bfloat16 is much faster
    }


def collate(samples):
    """Return the keyword arguments of the model for a list of samples."""
    import torch

    tokens = torch.stack([sequence for (sequence,) in samples])
    return {"input_ids": tokens, "labels": tokens}


def read_text(path):
    """Return the content of a file, or the text of Python's ``help()`` topics."""
    if path:
        return Path(path).read_text(encoding="utf-8")
    from pydoc_data.topics import topics

    return "\n\n".join(topics[name] for name in sorted(topics))
