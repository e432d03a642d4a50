"""Runs a fleet for an hour of virtual time, on whichever release Python imports, and passes its incidents on.

The arguments are a file for the saved state, and the events. The program prints the open incidents and the messages.
"""

from __future__ import annotations

import json
import pickle
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from vagus_lab.offline.days import schedule
from vagus_lab.offline.days.fleet import _ScheduledFleet

NODES = ("a", "b", "c")
# The nodes join and report their faults first. The controller then restarts with the saved state.
RESTART = "controller-stop::0:10"


def main(file: Path, events: str) -> None:
    lasting = [each._replace(start=-300) for each in schedule.parse("disk-low:a:0:9000 player-fails:b:0:9000", NODES)]
    faults = [*lasting, *schedule.parse(f"{RESTART} {events}", NODES)]
    with TemporaryDirectory() as folder:
        fleet = _ScheduledFleet(Path(folder), schedule.Scenario({node: (node,) for node in NODES}, faults, 3600))
        fleet.run(605)
        if file.exists():
            fleet._store._disk |= pickle.loads(file.read_bytes())
        fleet.run(3600)
        briefs = fleet.engine.incidents.tracker.briefs(fleet.now)
        fleet._stop_controller(is_clean=True)
    file.write_bytes(pickle.dumps({key: fleet._store._disk[key] for key in ("incidents", "faults")}))
    incidents = {each.cause.target: [each.id, each.acknowledged_by] for each in briefs}
    messages = [each.title for each in fleet.inbox.messages if each.at > 0 and each.what != "summary"]
    json.dump([incidents, messages], sys.stdout)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
