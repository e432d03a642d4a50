#!/usr/bin/python
"""Runs a drill (a rehearsed failover and failback) through the controller's REST API and reports the result."""

from __future__ import annotations

DOCUMENTATION = r"""
module: vagus_drill
short_description: Run a failover drill on a pair, a site or a whole vagus fleet
description:
  - Runs on the controller's host, starts a drill through its REST API, and waits for it to finish.
  - Fails if the drill is rejected or stopped, or if a pair does not fail over and back.
options:
  scope:
    description: Whether to drill one pair, one site or the whole fleet.
    type: str
    choices: [pair, site, fleet]
    required: true
  target:
    description: The name of the pair (such as C(a--b)) or of the site.
    type: str
    default: ""
  reason:
    description: The reason for the drill, which is recorded in the ledger.
    type: str
    default: ""
  timeout_s:
    description: The number of seconds to wait for the drill. The drill itself continues after a timeout.
    type: float
    default: 1800
extends_documentation_fragment: vagus_api
author: the vagus engineers
"""

RETURN = r"""
told: {description: One result line for each pair, returned: always, type: list}
drill: {description: The drill as the API returns it, returned: always, type: dict}
"""

import time
from typing import Any

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.vagus_api import OPTIONS, Api, ApiError
from ansible.module_utils.vagus_drill import failure_reason, result_lines

_POLL_INTERVAL_S = 1.0


def run_drill(module: AnsibleModule, api: Api) -> dict[str, Any]:
    params = module.params
    body = {"scope": params["scope"], "target": params["target"], "reason": params["reason"]}
    drill = api.request("POST", "/drills", body)
    deadline = time.monotonic() + params["timeout_s"]
    while drill["state"] == "under way":
        if time.monotonic() > deadline:
            module.fail_json(
                msg=f"drill {drill['id']} has not finished after {params['timeout_s']:.0f} s: "
                "see `sudo vagusctl drills`",
                told=result_lines(drill),
            )
        time.sleep(_POLL_INTERVAL_S)
        drill = next((entry for entry in api.request("GET", "/drills") if entry["id"] == drill["id"]), None)
        if drill is None:
            module.fail_json(msg="the controller restarted and no longer knows the drill: see `sudo vagusctl drills`")
    return drill


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "scope": {"type": "str", "choices": ["pair", "site", "fleet"], "required": True},
            "target": {"type": "str", "default": ""},
            "reason": {"type": "str", "default": ""},
            "timeout_s": {"type": "float", "default": 1800},
            **OPTIONS,
        },
    )
    try:
        drill = run_drill(module, Api(module.params["url"], module.params["token_file"], "drill.yml"))
    except ApiError as error:
        module.fail_json(msg=str(error))
    reason = failure_reason(drill)
    if reason:
        module.fail_json(msg=reason, told=result_lines(drill), drill=drill)
    # Report no change, because the traffic is back on its original path.
    module.exit_json(changed=False, told=result_lines(drill), drill=drill)


if __name__ == "__main__":
    main()
