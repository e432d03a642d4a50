"""The `vagus_apply` action, which installs or removes one role on a host. See modules/vagus_apply.py for options."""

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
    from vagus_inventory.native import to_native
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
        plan = to_native(task_vars["_vagus_common_plan"])
        task = descriptions.build_task(plan, **to_native(arguments), check=bool(self._task.check_mode))
        module_args = {"python": plan["vars"]["vagus_python"], "program": bundle.build_script("playbook", task)}
        module_result = self._execute_module(module_name="vagus_apply", module_args=module_args, task_vars=task_vars)
        changes = module_result.get("changes", [])
        result |= {key: module_result[key] for key in ("failed", "msg") if key in module_result}
        result |= {"changed": bool(changes), "changes": [f"{kind} {subject}" for kind, subject, _, _ in changes]}
        for note in module_result.get("notes", ()):
            self._display.warning(f"{task_vars['inventory_hostname']}: {note}")
        if self._task.diff and changes:
            result["diff"] = [
                {"before_header": subject, "after_header": subject, "before": before, "after": after}
                if before or after
                else {"prepared": f"{kind} {subject}\n"}
                for kind, subject, before, after in changes
            ]
        return result
