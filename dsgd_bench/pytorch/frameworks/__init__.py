"""Adapters for Hugging Face's Trainer, Lightning and Accelerate, one module each.

A framework keeps its process group for samplers, logging and metrics, and loses only
`DistributedDataParallel`. Importing this package imports none of the frameworks.

The adapters use private members, so another major version of Transformers or Lightning
gets a warning. All three differ from DDP in these ways:

- An evaluation or a checkpoint of the framework gives every rank the averaged model
  until its next step. Any other evaluation or copy gets the rank's own weights, with a
  warning.
- Evaluations, checkpoints, Lightning's ``max_time``, and Accelerate's ``gather`` and
  ``dispatch_batches`` make all ranks wait. Without ``balance``, so do ``logging_steps``
  and ``sync_dist=True``. With it, training metrics are estimates from rank 0.
- If the algorithm averages gradients, the framework's clipping by norm acts on the
  average. ``odsgd-colocated`` with SGD needs ``max_grad_norm`` in its settings.
- With ``balance``, step numbers, schedules and callbacks count global steps. Under an
  asynchronous algorithm other than ``osgp``, Trainer and Lightning give a slow rank
  fewer batches instead of smaller ones.
- With ``balance`` under ``allreduce``, Trainer weights the ranks by their tokens, and
  the others by their samples. To count tokens there, pass ``balance={"weight": lambda
  batch: (batch["labels"] != -100).sum()}``. If the loss already divides by the tokens
  of all ranks, return 1 from that function.
- All ranks save after the step of the fastest one, so allow time for the slowest to
  reach it. A checkpoint holds the optimizer states of all ranks, and saving briefly
  needs twice its disk space. On CPUs it can need twice DDP's host memory, as
  ``examples/checkpoint_memory.py`` shows.
"""
