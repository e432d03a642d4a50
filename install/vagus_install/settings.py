"""Questions about the text of an agent.toml, and changes of single values that keep the rest. Pure."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Collection, Mapping
from ipaddress import ip_address, ip_network
from typing import Any, Literal

Table = Mapping[str, Any]


def tunnels(settings: Table) -> list[Table]:
    """The paths whose interface vagus makes."""
    return [path for path in settings.get("paths", ()) if "tunnel" in path]


def port(path: Table) -> int:
    return int(path["tunnel"].get("port", 51820))


def interface_addresses(path: Table) -> list[str]:
    """The tunnel's addresses with prefix lengths, as `ip address` shows them."""
    networks = [ip_network(text) for text in path["networks"]]
    addresses = map(ip_address, path["tunnel"]["addresses"])
    return [f"{a}/{next((n.prefixlen for n in networks if a in n), a.max_prefixlen)}" for a in addresses]


def tunnel_change(old: str, new: str) -> Literal["none", "reload", "recreate", "remove"]:
    """What vagus-tunnel.service needs when `new` replaces `old`.

    `tunnel up` adds and updates. Only `tunnel down` removes an interface, address or rule, and needs the old settings.
    """
    try:
        before = _live(tomllib.loads(old))
    except (KeyError, ValueError, TypeError):
        return "reload"
    after = _live(tomllib.loads(new))
    if before and not after:
        return "remove"
    if before.keys() - after.keys():
        return "recreate"
    return "none" if before == after else "reload"


def _live(settings: Table) -> dict[tuple[str, str], object]:
    """(interface, address) → what can change in place."""
    return {
        (path["interface"], address): (path["tunnel"], settings.get("steering", {}).get("mark"))
        for path in tunnels(settings)
        for address in interface_addresses(path)
    }


def amended(edited: str, offered: str, asked: Collection[str]) -> str:
    """A user's file with the addresses that the controller `offered`, and its "site" and "endpoint" if `asked` names
    them. Raises ValueError where the user's layout leaves no safe place for a value."""
    new, wanted, text = tomllib.loads(offered), tomllib.loads(edited), edited
    changes: list[tuple[Any, str, str, object]]
    changes = [(wanted, "", key, new[key]) for key in ("addresses", "site") if key == "addresses" or key in asked]
    [theirs] = tunnels(new)
    for path in (each for each in tunnels(wanted) if each["interface"] == theirs["interface"]):
        changes.append((path["tunnel"], "paths.tunnel", "addresses", theirs["tunnel"]["addresses"]))
        if "endpoint" in asked and "endpoint" in theirs:
            changes.append((path, "[paths]", "endpoint", theirs["endpoint"]))
            changes.append((path["tunnel"], "paths.tunnel", "port", port(theirs)))
    for table, header, key, value in changes:
        if table.get(key) != value:
            table[key] = value
            text = _with_value(text, header, key, value, wanted)
    return text


def _with_value(text: str, header: str, key: str, value: object, wanted: Table) -> str:
    """Tries each place where the key stands or could stand; the parser says which one is right."""
    line = f"{key} = {json.dumps(value, ensure_ascii=False)}"
    present = re.finditer(rf"(?m)^[ \t]*{key}[ \t]*=[ \t]*(?:\[[^\]]*\]|.*)", text)
    tries = [text[: each.start()] + line + text[each.end() :] for each in present]
    starts = [each.end() for each in re.finditer(rf"(?m)^[ \t]*\[{re.escape(header)}\].*\n", text)] if header else [0]
    for tried in (*tries, *(f"{text[:start]}{line}\n{text[start:]}" for start in starts)):
        try:
            if tomllib.loads(tried) == wanted:
                return tried
        except tomllib.TOMLDecodeError:
            continue
    raise ValueError(line)
