"""The subcommands of ``dsgd-bench``, one module each."""
