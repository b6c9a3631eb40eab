"""Tools built on the core, which never imports them; one package per command."""
