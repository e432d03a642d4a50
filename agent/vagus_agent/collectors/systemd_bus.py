"""Asks systemd about its units over D-Bus. Any user may make these calls. They block, and raise `OSError`."""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple

_TIMEOUT_S: Final = 10.0
_SYSTEMD: Final = "org.freedesktop.systemd1"
_PROPERTIES: Final = "org.freedesktop.DBus.Properties"


class ListedUnit(NamedTuple):
    name: str
    state: str
    substate: str
    path: str


def _path(unit: str) -> str:
    """Return a unit's object path; see sd_bus_path_encode(3)."""
    return "/org/freedesktop/systemd1/unit/" + re.sub(r"^\d|[^A-Za-z0-9]", lambda match: f"_{ord(match[0]):02x}", unit)


class SystemdBus:
    """A connection to the system bus that opens on first use, and again after an error."""

    def __init__(self, socket: str = "/run/dbus/system_bus_socket") -> None:
        self._socket = socket
        self._connection: Any = None

    def list_units(self, states: list[str], patterns: list[str]) -> list[ListedUnit]:
        manager = "/org/freedesktop/systemd1", f"{_SYSTEMD}.Manager"
        rows = self._call(*manager, "ListUnitsByPatterns", "asas", (states, patterns))
        # A unit stays "failed" after its package was removed or the owner has masked it.
        return [
            ListedUnit(name, state, substate, path)
            for name, _, loaded, state, substate, _, path, *_ in rows
            if state != "failed" or loaded not in ("not-found", "masked")
        ]

    def service_property(self, unit: ListedUnit, name: str) -> Any:
        return self._call(unit.path, _PROPERTIES, "Get", "ss", (f"{_SYSTEMD}.Service", name))[1]

    def unit_property(self, unit: str, name: str, interface: str = "Unit") -> Any:
        """systemd loads the unit if necessary."""
        return self._call(_path(unit), _PROPERTIES, "Get", "ss", (f"{_SYSTEMD}.{interface}", name))[1]

    def timer_properties(self, timer: str) -> dict[str, Any]:
        properties = self._call(_path(timer), _PROPERTIES, "GetAll", "s", (f"{_SYSTEMD}.Timer",))
        return {name: value for name, (_, value) in properties.items()}

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _call(self, path: str, interface: str, method: str, signature: str, arguments: tuple[object, ...]) -> Any:
        # A machine without systemd saves the library's memory.
        from jeepney import DBusAddress, DBusErrorResponse, MessageFlag, new_method_call
        from jeepney.io.blocking import open_dbus_connection
        from jeepney.wrappers import unwrap_msg

        message = new_method_call(DBusAddress(path, _SYSTEMD, interface), method, signature, arguments)
        message.header.flags |= MessageFlag.no_auto_start
        try:
            if self._connection is None:
                self._connection = open_dbus_connection(f"unix:path={self._socket}", auth_timeout=_TIMEOUT_S)
            return unwrap_msg(self._connection.send_and_get_reply(message, timeout=_TIMEOUT_S))[0]
        except (OSError, ValueError, DBusErrorResponse) as error:
            self.close()
            raise OSError(f"{self._socket}: {getattr(error, 'strerror', '') or str(error) or 'no answer'}") from None
