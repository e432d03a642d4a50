"""Runs the action `vagus_fleet` in this process, on an inventory parsed by real Ansible, without contacting hosts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from ansible.inventory.manager import InventoryManager
from ansible.parsing.dataloader import DataLoader
from ansible.playbook.play import Play
from ansible.playbook.play_context import PlayContext
from ansible.plugins.loader import action_loader, connection_loader, init_plugin_loader
from ansible.template import Templar
from ansible.utils.collection_loader import AnsibleCollectionConfig
from ansible.utils.context_objects import CLIArgs
from ansible.utils.vars import load_extra_vars
from ansible.vars.hostvars import HostVars
from ansible.vars.manager import VariableManager

from ansible import context
from unit.ansible.inventory_samples import REPOSITORY

ACTIONS = REPOSITORY / "ansible/plugins/action"


class AnsibleHarness:
    """An Ansible control machine with an inventory. `extra` holds variables as given to the -e option."""

    def __init__(self, inventory: Path, *, extra: Sequence[str] = (), check: bool = False) -> None:
        context.CLIARGS = CLIArgs({"inventory": (str(inventory),), "extra_vars": tuple(extra), "check": check})
        # Ansible caches the extra variables for the whole process, so reset the cache.
        load_extra_vars.extra_vars = None
        if AnsibleCollectionConfig.collection_finder is None:
            init_plugin_loader()
        self.check = check
        self.loader = DataLoader()
        self.loader.set_basedir(str(REPOSITORY / "ansible"))
        self.inventory = InventoryManager(loader=self.loader, sources=[str(inventory)])
        self.variables = VariableManager(loader=self.loader, inventory=self.inventory)
        HostVars(self.inventory, self.variables, self.loader)

    def plan(self, host: str) -> Any:
        """Return a host's plan, computed in the two steps of the role's plan.yml."""
        return self.run_action("plan", on=host, registered={host: {"_vagus_common_plans": self.run_action("plans")}})

    def run_action(
        self, operation: str, items: Sequence[str] = (), *, on: str = "", registered: Mapping[str, Any] = {}
    ) -> Any:
        """Run `vagus_fleet` for the host `on` (default: the first) and return its result.

        A failure raises the error that a user would see.
        """
        source = {
            "hosts": "vagus_brokers:vagus_controllers:vagus_nodes",
            "gather_facts": False,
            "tasks": [{"vagus_fleet": {"do": operation, "what": list(items)}}],
        }
        action_loader.add_directory(str(ACTIONS))
        play = Play.load(source, variable_manager=self.variables, loader=self.loader)
        task = play.tasks[0].block[0]
        task.check_mode = self.check
        hosts = self.inventory.get_hosts(play.hosts)
        for name, values in registered.items():
            self.variables.set_nonpersistent_facts(name, values)
        host = self.inventory.get_host(on) if on else hosts[0]
        task_vars = self.variables.get_vars(play=play, host=host, task=task)
        templar = Templar(loader=self.loader, variables=task_vars)
        play_context = PlayContext(play=play)
        action = action_loader.get(
            "vagus_fleet",
            task=task,
            connection=connection_loader.get("ansible.builtin.local", play_context),
            play_context=play_context,
            loader=self.loader,
            templar=templar,
            shared_loader_obj=None,
        )
        return action.run(task_vars=task_vars)
