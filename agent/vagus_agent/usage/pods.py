"""Names each pod after its Deployment, DaemonSet or CronJob, so that its history outlasts a rollout.

The kubelet's links to the pods' logs have the names, so this works on a node that cannot read the API server.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import Final

# Kubernetes appends five random characters without vowels to a pod's name. Before them, a Deployment puts the hash of
# its template, and a CronJob the scheduled time in minutes.
_RANDOM: Final = "[b-df-hj-np-tv-xz24-9]{5}"
_SUFFIX: Final = re.compile(rf"(-[4-9bcdf]{{6,10}}|-\d{{8}})?-{_RANDOM}$")
# A long name is cut before the random characters are added.
_MAX_NAME: Final = 63
_CUT_SUFFIX: Final = re.compile(rf"(-[4-9bcdf]{{1,10}}|-\d{{1,8}})?-?{_RANDOM}$")
_LOG_FOLDER: Final = re.compile(r"/([^/_]+)_([^/_]+)_([0-9a-f-]{32,36})/")


def owner_name(pod: str) -> str:
    return (_CUT_SUFFIX if len(pod) == _MAX_NAME else _SUFFIX).sub("", pod) or pod


def pod_names(root: str) -> dict[str, str]:
    """Return the name of each pod as a workload, by its UID."""
    names = {}
    with suppress(OSError), os.scandir(f"{root}/var/log/containers") as links:
        for link in links:
            with suppress(OSError):
                if match := _LOG_FOLDER.search(os.readlink(link)):
                    names[match[3]] = f"pod:{match[1]}/{owner_name(match[2])}"
    return names
