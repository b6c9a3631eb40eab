"""The Python functions of the tools: `tune` and `efficiency`."""
