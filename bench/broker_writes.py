"""Measure how much the broker of an idle fleet writes to its disk.

The controller's core and modelled agents run in virtual time, with the settings that setup and the join lines write. A
real mosquitto then saves their retained messages. It rewrites that whole file on its timer, and at most once a minute
after a retained message has changed. The command counts such minutes.
"""

from __future__ import annotations

import argparse
import re
import signal
import tempfile
from pathlib import Path
from typing import Final

from paho.mqtt import publish

import table
from vagus_install import mosquitto
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.offline.modelled_fleet import ModelledFleet

_SETTLE_S, _MINUTES = 30, 1
_DAY_S: Final = 86_400


def measure(cluster: int, monitored: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as name:
        fleet = ModelledFleet(Path(name), monitor_only=not cluster)
        fleet.grow(cluster, monitor_only=False)
        fleet.grow(cluster + monitored)
        fleet.run(_SETTLE_S)
        changed = 0
        for _ in range(_MINUTES):
            before = dict(fleet.retained)
            fleet.run(60)
            changed += any(before.get(topic) is not payload for topic, payload in fleet.retained.items())
        with Mosquitto(options=("persistence true", f"persistence_location {name}/")) as broker:
            messages = [(topic, payload, 1, True) for topic, payload in fleet.retained.items()]
            publish.multiple(messages, "127.0.0.1", broker.port)
            broker._terminate(signal.SIGTERM)
        size = Path(name, "mosquitto.db").stat().st_size
    [interval_s] = re.findall(r"^autosave_interval (\d+)", mosquitto.settings(), re.MULTILINE)
    saves = _DAY_S / int(interval_s) + changed / _MINUTES * _DAY_S / 60
    return {"one save, MB": size / 1e6, "saves a day": saves, "GB a day": size * saves / 1e9}


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/broker-writes", description=__doc__)
    parser.add_argument("--cluster", type=int, default=80, help="the number of nodes that fail over (default: 80)")
    parser.add_argument("--monitored", type=int, default=0, help="the number of monitored nodes (default: 0)")
    parser.add_argument("--json", type=Path, help="write the figures to this file")
    options = parser.parse_args()
    figures = measure(options.cluster, options.monitored)
    title = f"{options.cluster} nodes that fail over, and {options.monitored} monitored nodes"
    table.show(title, ["", ""], [[label, f"{value:.2f}"] for label, value in figures.items()])
    table.write(options.json, figures)


if __name__ == "__main__":
    main()
