"""Numbers that replace the names of hosts in bundles and archives."""

import re
from collections.abc import Mapping
from typing import Any

from dsgd_bench.host.identity import DUPLICATE_SUFFIX, expand_host_list, matches_host
from dsgd_bench.io.hostlist import format_hostlist

NUMBERED_HOST = re.compile(r"host\d+\b")
"""Pattern of a published name."""

_WORD = re.compile(r"\w(?:[\w.-]*\w)?(?:[_-]?\[[\d,-]{1,200}\])?")
"""A word that may be a host's name, or a list such as ``node[01-03,07]``."""


class HostNumbers:
    """The published names ``host1``, ``host2``, ..., in order of first use."""

    def __init__(self) -> None:
        self._by_short_name: dict[str, dict[str, str]] = {}
        self._count = 0
        self._short_names: set[str] = set()
        self._boot_ids: dict[str, str] = {"": ""}

    def rename(self, host: str) -> str:
        """Return a host's published name, which all spellings of its name share."""
        name = DUPLICATE_SUFFIX.sub("", host)
        short_name = name.partition(".")[0]
        self._short_names.add(short_name)
        known = self._by_short_name.setdefault(short_name.casefold(), {})
        number = next((known[x] for x in known if matches_host(x, name)), None)
        if number is None:
            self._count += 1
            number = known[name] = f"host{self._count}"
        return number + host.removeprefix(name)

    def rename_words(self, text: str) -> str:
        """Replace the names and lists of known hosts in a text."""

        def replace(word: re.Match[str]) -> str:
            hosts = expand_host_list(word[0])
            if any(map(self._is_known, hosts)):
                return format_hostlist(map(self.rename, hosts))
            return word[0]

        return _WORD.sub(replace, text)

    def _is_known(self, word: str) -> bool:
        short_name = word.partition(".")[0]
        if short_name not in self._short_names:
            return False
        # An address does not match a number in a message, such as 10.5.
        known = self._by_short_name[short_name.casefold()]
        return word in known or not short_name.isdecimal()

    def rename_links(self, links: Mapping[str, Any]) -> dict[str, Any]:
        """Return a machine file's table of links with published names."""
        rates = links.get("hosts", {})
        return {**links, "hosts": {self.rename(host): rates[host] for host in rates}}

    def rename_provenance(self, provenance: Mapping[str, Any]) -> dict[str, Any]:
        """Return a provenance, or a part of it, with numbered hosts and boot ids."""
        renamed = dict(provenance)
        if isinstance(hosts := renamed.get("hosts"), list):
            renamed["hosts"] = [self.rename(str(host)) for host in hosts]
        if isinstance(host := renamed.get("host"), str):
            renamed["host"] = self.rename(host)
        elif isinstance(host, Mapping) and "name" in host:
            renamed["host"] = {**host, "name": self.rename(str(host["name"]))}
        if isinstance(boot_id := renamed.get("kernel"), str):
            number = f"boot{len(self._boot_ids)}"
            renamed["kernel"] = self._boot_ids.setdefault(boot_id, number)
        if isinstance(places := renamed.get("placement"), list):
            renamed["placement"] = [self.rename_provenance(place) for place in places]
        if isinstance(links := renamed.get("links"), Mapping):
            renamed["links"] = self.rename_links(links)
        return renamed
