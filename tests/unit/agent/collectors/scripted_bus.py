"""A stand-in for systemd, whose units a test sets."""

from vagus_agent.collectors.systemd_bus import ListedUnit, SystemdBus


class ScriptedBus(SystemdBus):
    def __init__(self) -> None:
        self.units = {"k3s.service": ("active", "running")}
        self.properties: dict[str, object] = {"NRestarts": 0, "Result": "exit-code", "ExecMainCode": 1}

    def list_units(self, states: list[str], patterns: list[str]) -> list[ListedUnit]:
        return [ListedUnit(name, *state, "/") for name, state in self.units.items() if state[0] in states]

    def service_property(self, unit: ListedUnit, name: str) -> object:
        return self.properties[name]

    def fail(self, *names: str) -> None:
        self.units |= dict.fromkeys(names, ("failed", "failed"))
