"""The tables of a report, and their rendering as text, Markdown and HTML."""
