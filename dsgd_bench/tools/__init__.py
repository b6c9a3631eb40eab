"""Tools built on the core: one package per command, and the advisor of `standard`."""
