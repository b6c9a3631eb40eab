"""Data integrity checks, which find stale or lost transfers in a sample of elements.

The sample is `StepTimers.checked_elements`. The checks send nothing during the steps:
the ranks compare their records when the exchange closes.
"""
