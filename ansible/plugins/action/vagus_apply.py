"""The `vagus_apply` action, which installs or removes one role on a host. The module documents its options."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ansible.plugins.action import ActionBase

sys.path.insert(0, str(Path(__file__).parents[1]))
try:
    from vagus_install import bundle
    from vagus_inventory import descriptions
    from vagus_inventory.native import native
finally:
    sys.path.pop(0)


class ActionModule(ActionBase):  # type: ignore[misc]
    _supports_check_mode = True
    TRANSFERS_FILES = False

    def run(self, tmp: Any = None, task_vars: Mapping[str, Any] | None = None) -> dict[str, Any]:
        result: dict[str, Any] = super().run(tmp, task_vars)
        assert task_vars is not None
        _, arguments = self.validate_argument_spec(
            {
                "role": {"choices": ["node", "controller", "broker", "all"], "required": True},
                "state": {"choices": ["present", "absent"], "default": "present"},
                "restart": {"type": "bool", "default": False},
                "reloads": {"type": "bool", "default": False},
            }
        )
        plan = native(task_vars["_vagus_common_plan"])
        task = descriptions.task(plan, **native(arguments), check=bool(self._task.check_mode))
        given = {"python": plan["vars"]["vagus_python"], "program": bundle.program("playbook", task)}
        done = self._execute_module(module_name="vagus_apply", module_args=given, task_vars=task_vars)
        changes = done.get("changes", [])
        result |= {key: done[key] for key in ("failed", "msg") if key in done}
        result |= {"changed": bool(changes), "changes": [f"{kind} {subject}" for kind, subject, _, _ in changes]}
        for note in done.get("notes", ()):
            self._display.warning(f"{task_vars['inventory_hostname']}: {note}")
        if self._task.diff and changes:
            result["diff"] = [
                {"before_header": subject, "after_header": subject, "before": before, "after": after}
                if before or after
                else {"prepared": f"{kind} {subject}\n"}
                for kind, subject, before, after in changes
            ]
        return result
