"""The answer of a study: its verdicts, and their sentences, table and notes."""
