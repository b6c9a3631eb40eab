"""Plug-ins: the component registry, and loading and pinning of user code."""
