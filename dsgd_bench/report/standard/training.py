"""The answer's notes on training as advised: the call, batch and learning rate."""

from dataclasses import dataclass

from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.standard.advice.grid import GridEntry
from dsgd_bench.analysis.standard.hours.targets import Target
from dsgd_bench.config.standard.learning_rate import scaling_rule
from dsgd_bench.config.standard.training_call import (
    describe_batches,
    format_training_call,
)
from dsgd_bench.report.overview import Note
from dsgd_bench.report.tables.numbers import format_rounded

OPTIMIZER_NAMES = {"adamw": "AdamW", "sgd": "SGD"}


@dataclass(frozen=True)
class TrainingNotes:
    """The instructions for one ranked entry; `trial` is any trial of its job."""

    entry: GridEntry
    target: Target
    trial: TrialInfo

    def build_train_note(self) -> Note:
        """Return the call to train with, or how to keep the user's own script."""
        entry = self.entry
        if self._needs_call:
            return Note("Train", self.format_call(), is_code=True)
        unit = " tokens" if self.target.tokens_per_sample == 1 else ""
        batches = describe_batches(f"{self._micro_batch}{unit}", entry.accumulation)
        text = f"Keep your script, and call optimizer.step() every {batches}."
        has_peers = entry.global_batch > self._micro_batch * entry.accumulation
        if has_peers and entry.accumulation > 1:
            text += " Run all but the last of them under DDP's no_sync()."
        return Note("Train", text)

    def format_call(self) -> str:
        """Return the Python lines that train as advised; none for one node alone."""
        entry = self.entry
        if entry.is_alone:
            return ""
        lines = format_training_call(
            entry.form,
            self._micro_batch,
            entry.accumulation,
            ranks_per_worker=entry.ranks_per_worker,
            facts=entry.runs[0].trial.facts if entry.runs else None,
            counts_tokens=self.target.tokens_per_sample == 1,
        )
        start = next(i for i, line in enumerate(lines) if line.startswith("with "))
        lines.insert(start, "# Pass the model without a DDP wrapper.")
        return "\n".join(lines)

    def describe_length(self) -> str:
        """Return a sentence on the global batch, and on the steps that it implies."""
        entry, target = self.entry, self.target
        unit = "tokens" if target.tokens_per_sample else "samples"
        text = f"The global batch is {self._shown_batch:,} {unit}"
        if not (target.has_samples and entry.factor):
            return f"{text}."
        steps = target.least_samples * entry.factor.value / entry.global_batch
        return f"{text}, so schedule about {format_rounded(round(steps), 2)} steps."

    def describe_factors(self) -> str:
        """Return a clause on how to scale the settings of the user's DDP run."""
        entry, target = self.entry, self.target
        worker_batch = self._micro_batch * entry.accumulation * entry.ranks_per_worker
        rule = scaling_rule(
            entry.form.kind,
            target.optimizer,
            entry.global_batch // worker_batch,
            settings=entry.form.settings,
            facts=entry.runs[0].trial.facts if entry.runs else None,
        )
        # Without spaces, the formula stays on one line.
        rate = rule.rate_formula(self._shown_batch, "B").replace(" ", "")
        if target.present_batch:
            rate = f"{rule.rate_factor(entry.global_batch, target.present_batch):.3g}"
        decay = "keep its weight decay"
        if rule.decay_factor != 1.0:
            decay = f"its weight decay by {rule.decay_factor:.3g}"
        return f"multiply your DDP run's learning rate by {rate}, and {decay}"

    def describe_tuning(self) -> str:
        """Return the paragraph on the batch, the schedule and the optimizer."""
        optimizer = OPTIMIZER_NAMES[self.target.optimizer]
        sentences = [
            self.describe_length(),
            f"As a starting point for {optimizer}, {self.describe_factors()}.",
        ]
        if not self.target.present_batch:
            sentences.append("B is that run's global batch (--global-batch).")
        sentences.append("The predicted time assumes a tuned rate.")
        if self._needs_call:
            sentences.append(
                "Replace clip_grad_norm_ with DistributedOptimizer's max_grad_norm."
            )
        return " ".join(sentences)

    @property
    def _needs_call(self) -> bool:
        return not (self.entry.is_ddp or self.entry.is_alone)

    @property
    def _micro_batch(self) -> int:
        return int(self.trial.factors["problem.batch"])

    @property
    def _shown_batch(self) -> int:
        return self.entry.global_batch * (self.target.tokens_per_sample or 1)
