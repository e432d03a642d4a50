#!/usr/bin/python
"""Asks the controller whether a rolling upgrade can go on to the next batch of nodes. Runs on the controller's host."""

from __future__ import annotations

DOCUMENTATION = r"""
module: vagus_rollout
short_description: Ask a vagus controller whether a rollout can continue
description:
  - Runs on the controller's host and queries its REST API.
  - C(begin) fails while the fleet is not ready for an upgrade. It returns RV(before), the baseline for C(wait).
  - C(wait) polls until the nodes run the expected versions and are healthy, and the fleet has no new problems. It
    does not fail if they stay unhealthy, so that the play can roll back. Check RV(healthy) and RV(why).
options:
  state:
    description: The step to run.
    type: str
    choices: [begin, wait]
    required: true
  nodes:
    description: The vagus names of the nodes to upgrade.
    type: list
    elements: str
    default: []
  canary:
    description: With C(begin), the node to upgrade first.
    type: str
    default: ""
  last:
    description: With C(begin), the nodes to upgrade last.
    type: list
    elements: str
    default: []
  version:
    description: With C(begin), the target version.
    type: str
    default: ""
  versions:
    description: With C(wait), a mapping from each node's name to the version that it must run.
    type: dict
    default: {}
  controller:
    description: With C(wait), the version that the controller itself must run. Defaults to any.
    type: str
    default: ""
  before:
    description: With C(wait), the baseline that C(begin) returned. Without a baseline, only the nodes are checked.
    type: dict
    default: {}
  force:
    description: A reason to start even though the fleet is not ready.
    type: str
    default: ""
  note:
    description: Whether to add the O(force) reason as a note to every open incident.
    type: bool
    default: false
  steady_s:
    description: With C(wait), the number of seconds for which the fleet must stay healthy.
    type: float
    default: 30
  timeout_s:
    description: With C(wait), the number of seconds that the fleet may take to become healthy.
    type: float
    default: 180
extends_documentation_fragment: vagus_api
author: the vagus engineers
"""

RETURN = r"""
before: {description: The fleet's state before the upgrade, returned: state=begin, type: dict}
outdated: {description: "The nodes that run another version, in upgrade order", returned: state=begin, type: list}
controller_version: {description: The controller's version, returned: state=begin, type: str}
forced: {description: The problems that force overrode, returned: state=begin, type: list}
healthy: {description: Whether the fleet became healthy, returned: state=wait, type: bool}
why: {description: The remaining problems, returned: state=wait, type: list}
waited_s: {description: The number of seconds spent waiting, returned: state=wait, type: float}
"""

import time
from typing import Any

from ansible.module_utils import vagus_rollout as rollout
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.vagus_api import OPTIONS, Api, ApiError

# Seconds between polls of the controller. Faster polling would gain nothing, because nodes report every 2 s.
_POLL_INTERVAL_S = 2.0


def begin(module: AnsibleModule, api: Api) -> dict[str, Any]:
    params = module.params
    reason, error = rollout.parse_force_reason(params["force"])
    if error:
        module.fail_json(msg=error)
    snapshot = api.snapshot()
    doubt = rollout.observer_problem(snapshot)
    if doubt:
        module.fail_json(msg=f"cannot start a rollout: {doubt}. Wait until it has reconnected; this cannot be forced")
    blockers = rollout.blockers(snapshot, params["nodes"])
    if blockers and not reason:
        module.fail_json(
            msg=f"cannot start a rollout: {'; '.join(blockers)}. Fix that first, or force the rollout with a reason: "
            "-e 'vagus_rollout_force=\"REASON\"'",
            hindrances=blockers,
        )
    if blockers and params["note"] and not module.check_mode:
        for incident in snapshot["fleet"]["incidents"]:
            text = f"rollout of {params['version']} forced despite this incident: {reason}"
            api.request("POST", f"/incidents/{incident['id']}/note", {"text": text[:1000]})
    outdated = rollout.outdated(snapshot, params["nodes"], params["version"])
    return {
        "before": rollout.make_baseline(snapshot),
        "outdated": rollout.upgrade_order(outdated, params["canary"], params["last"]),
        "controller_version": snapshot["fleet"]["version"],
        "forced": blockers,
    }


def wait(module: AnsibleModule, api: Api) -> dict[str, Any]:
    params = module.params
    started_at = time.monotonic()
    before = params["before"] or rollout.EMPTY_BASELINE
    watch = rollout.HealthWatch(
        before, params["versions"], params["controller"], params["steady_s"], params["timeout_s"], started_at
    )
    while True:
        snapshot, error = None, ""
        try:
            snapshot = api.snapshot()
        except ApiError as exc:
            error = str(exc)
        state = watch.evaluate(snapshot, error, time.monotonic())
        if state != "wait":
            waited_s = round(time.monotonic() - started_at, 1)
            return {"healthy": state == "healthy", "why": watch.failure_reasons(), "waited_s": waited_s}
        time.sleep(_POLL_INTERVAL_S)


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "state": {"type": "str", "choices": ["begin", "wait"], "required": True},
            "nodes": {"type": "list", "elements": "str", "default": []},
            "canary": {"type": "str", "default": ""},
            "last": {"type": "list", "elements": "str", "default": []},
            "version": {"type": "str", "default": ""},
            "versions": {"type": "dict", "default": {}},
            "controller": {"type": "str", "default": ""},
            "before": {"type": "dict", "default": {}},
            "force": {"type": "str", "default": ""},
            "note": {"type": "bool", "default": False},
            "steady_s": {"type": "float", "default": 30},
            "timeout_s": {"type": "float", "default": 180},
            **OPTIONS,
        },
        supports_check_mode=True,
    )
    try:
        api = Api(module.params["url"], module.params["token_file"], "rollout.yml")
        result = {"begin": begin, "wait": wait}[module.params["state"]](module, api)
    except ApiError as error:
        module.fail_json(msg=str(error))
    module.exit_json(changed=False, **result)


if __name__ == "__main__":
    main()
