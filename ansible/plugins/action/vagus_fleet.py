"""The `vagus_fleet` action, which connects Ansible to `vagus_inventory` on the control machine.

The `do` option selects the operation:

    read      Validate the inventory. With `what: [secrets]`, also check that the secrets file is readable.
    names     Return each node's name, even if the inventory has other errors.
    check     Validate the inventory, release, secrets file and host facts. Report all problems; change nothing.
    secrets   Generate the secrets that are missing from the secrets file.
    stage     Add the next keys to the secrets file, alongside the current ones.
    promote   Make the staged keys listed in `what` the current ones.
    plans     Return the plans of the play's hosts, as if `what` were promoted. They have secrets: use no_log.
    plan      Return this host's plan, which is taken from `_vagus_common_plans` if that result is registered.

Everything else reads the whole inventory, so a playbook runs it once and not for each host.
"""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from ansible.errors import AnsibleActionFail, AnsibleError
from ansible.parsing.vault import AnsibleVaultError, is_encrypted
from ansible.plugins.action import ActionBase
from ansible.utils.vars import load_extra_vars

from ansible import context

sys.path.insert(0, str(Path(__file__).parents[1]))
try:
    from vagus_install.machine import InstallError
    from vagus_inventory import certificates, hosts, plan, replaced, secret_file, secrets, settings, size, variables
    from vagus_inventory import joined as joining
    from vagus_inventory.fleet import GROUPS, InventoryFleet, read_inventory
    from vagus_inventory.native import to_native
    from vagus_inventory.secret_file import SecretsFileError
    from vagus_inventory.variables import Unreadable
    from vagus_inventory.yaml_source import SourceIndex
except ModuleNotFoundError as error:
    raise AnsibleError(
        f"Python package {error.name} is missing from Ansible's environment ({sys.executable}): run pip install "
        "'/path/to/vagus[ansible]' there; see docs/ansible.md"
    ) from error
finally:
    sys.path.pop(0)

_OPERATIONS = ["read", "names", "check", "secrets", "stage", "promote", "plans", "plan"]
_BATCHES_VARIABLE = "vagus_rollout_batches"
_VARS_DIRS = ("group_vars", "host_vars")
# Matches the start of a host list in a YAML or INI inventory.
_HOST_LIST_PATTERN = re.compile(r"^\s*hosts\s*:|^\[[\w:.-]+\]\s*$", re.MULTILINE)


class ActionModule(ActionBase):  # type: ignore[misc]
    _supports_check_mode = True
    TRANSFERS_FILES = False

    def run(self, tmp: Any = None, task_vars: Mapping[str, Any] | None = None) -> dict[str, Any]:
        result: dict[str, Any] = super().run(tmp, task_vars)
        assert task_vars is not None
        _, arguments = self.validate_argument_spec(
            {
                "do": {"choices": _OPERATIONS, "required": True},
                "what": {"type": "list", "elements": "str", "default": []},
            }
        )
        operation, items = to_native([arguments["do"], arguments["what"]])
        if operation == "plan" and "_vagus_common_plans" in task_vars:
            own = task_vars["_vagus_common_plans"]["plans"][task_vars["inventory_hostname"]]
            return result | {"changed": False, **json.loads(own)}
        fleet, problems = self._load_fleet(task_vars)
        if operation == "names" and fleet is not None:
            return result | {"changed": False, "names": {node.host.name: node.name for node in fleet.nodes}}
        if operation == "check" and fleet is not None:
            # In a fleet that is too large, the settings of every node would be rejected as well.
            if too_many := list(size.check_limit(fleet, _gathered_facts(fleet, task_vars))):
                problems += too_many
            else:
                problems += settings.validate_overrides(fleet) if problems else settings.validate(fleet)
            problems += self._check_user_certificates(fleet)
            problems += self._check_environment(fleet, task_vars, rotating="rotation" in items)
        if problems or fleet is None:
            count = "1 problem" if len(problems) == 1 else f"{len(problems)} problems"
            details = "".join(f"\n  - {problem}" for problem in problems)
            raise AnsibleActionFail(f"{count}; no host was changed.{details}")
        for warning in settings.warnings(fleet) if operation == "check" else ():
            self._display.warning(warning)
        if operation == "read" and "secrets" not in items:
            return result | {"changed": False, "hosts": list(fleet.hosts)}
        try:
            return result | self._run_with_secrets(operation, items, fleet, task_vars)
        except (SecretsFileError, InstallError) as error:
            raise AnsibleActionFail(str(error)) from None

    def _run_with_secrets(
        self, operation: str, items: list[str], fleet: InventoryFleet, task_vars: Mapping[str, Any]
    ) -> dict[str, Any]:
        file = self._secrets_path(fleet, task_vars)
        stored, vault = self._load_secrets(file)
        facts_by_host = _gathered_facts(fleet, task_vars)
        current = replaced.renew(stored, fleet, facts_by_host) if operation == "secrets" else stored
        updated, generated = replaced.complete_secrets(current, fleet, facts_by_host, os.urandom)
        if operation in ("secrets", "stage", "promote"):
            if operation == "stage":
                updated, staged = secrets.stage_next(updated, settings.broker_users(fleet), os.urandom)
                generated += staged
            elif operation == "promote":
                if set(items) & set(updated.get("next", {})):
                    generated.append(f"now current: {', '.join(items)}")
                updated = secrets.promote_next(updated, items)
            changed = updated != stored
            if not self._task.check_mode:
                if changed:
                    secret_file.write(file, updated, vault)
                secret_file.add_gitignore(file)
            return {"changed": changed, "file": str(file), "made": generated}
        if operation in ("plans", "plan"):
            own = to_native(task_vars["inventory_hostname"])
            wanted = to_native(task_vars["ansible_play_hosts_all"]) if operation == "plans" else [own]
            names = [name for name in wanted if name in fleet.hosts]
            plans = self._build_plans(fleet, names, secrets.promote_next(updated, items), file, facts_by_host)
            return {"changed": False, **({"plans": plans} if operation == "plans" else json.loads(plans[own]))}
        return {"changed": False, "hosts": list(fleet.hosts)}

    def _build_plans(
        self,
        fleet: InventoryFleet,
        names: list[str],
        fleet_secrets: Mapping[str, Any],
        secrets_file: Path,
        facts_by_host: Mapping[str, Mapping[str, str]],
    ) -> dict[str, str]:
        """Return each host's plan as JSON. Ansible would otherwise copy and inspect every value of every plan."""
        release = self._resolve_path(fleet.shared("release_dir")).resolve()
        shared = {
            "release_dir": str(release),
            "version": hosts.release_version(str(release)),
            "secrets_file": str(secrets_file),
        }
        joined, user_ca = joining.joined_nodes(facts_by_host), self._read_user_ca(fleet)
        salts, plans = joining.salts(facts_by_host, fleet_secrets["fleet_key"]), {}
        for host in (fleet.hosts[name] for name in names):
            host_plan = plan.host_plan(fleet, host, fleet_secrets, user_ca, joined, salts=salts)
            if "broker" in host_plan and host["broker_certificate_file"]:
                for name in ("certificate", "key"):
                    host_plan["broker"][name] = self._resolve_path(host[f"broker_{name}_file"]).read_text()
            plans[host.name] = json.dumps(shared | host_plan, default=str)
        return plans

    def _load_fleet(self, task_vars: Mapping[str, Any]) -> tuple[InventoryFleet | None, list[str]]:
        groups = to_native({group: task_vars["groups"].get(group, []) for group in GROUPS})
        vars_by_host: dict[str, dict[str, Any]] = {}
        for name in dict.fromkeys(host for members in groups.values() for host in members):
            host_vars = task_vars["hostvars"][name]
            keys = [key for key in map(to_native, host_vars) if key.startswith("vagus_") or key == "ansible_host"]
            vars_by_host[name] = {key: self._read_variable(host_vars, key) for key in keys}
        fleet, problems = read_inventory(
            groups, vars_by_host, variables.declared_variables(), SourceIndex(self._variable_sources())
        )
        problems += self._check_inventory_files(task_vars)
        # Ansible splits a play into batches before it loads any host variables, so the batch sizes must come from -e.
        if any(
            _BATCHES_VARIABLE in host_vars for host_vars in vars_by_host.values()
        ) and _BATCHES_VARIABLE not in load_extra_vars(self._loader):
            problems.append(f"{_BATCHES_VARIABLE}: has no effect in the inventory: pass it on the command line with -e")
        return fleet, problems

    def _read_variable(self, host_vars: Mapping[str, Any], variable: str) -> Any:
        """Return a host variable, or `Unreadable` with the reason if Ansible cannot render or decrypt the value."""
        try:
            value = to_native(host_vars[variable])
        except AnsibleError as error:
            return Unreadable(str(error.message))
        # Before 2.19, ansible-core returns a template unrendered if it uses an undefined variable.
        return Unreadable(f"{value!r} uses an undefined variable") if self._templar.is_template(value) else value

    def _check_inventory_files(self, task_vars: Mapping[str, Any]) -> list[str]:
        """Return a problem for each inventory file that Ansible could not parse completely.

        Ansible itself only warns, and continues with the hosts that it read before the error.
        """
        parsed_sources = to_native(task_vars["hostvars"]._inventory._inventory.processed_sources)
        return [
            f"{file}: Ansible cannot parse all of it, and would skip hosts: see its first warnings"
            for file in self._inventory_files()
            if str(file) not in parsed_sources and _HOST_LIST_PATTERN.search(self._read_text(file))
        ]

    def _inventory_files(self) -> list[Path]:
        """Return the inventory files, excluding group_vars and host_vars."""
        files = []
        for source in map(Path, context.CLIARGS.get("inventory") or ()):
            files += sorted(_files_under(source)) if source.is_dir() else [source]
        return [file for file in files if not set(_VARS_DIRS) & set(file.parts)]

    def _variable_sources(self) -> Iterator[str]:
        """Yield the source text of all variables: inventories, group_vars and host_vars files, and -e arguments."""
        inventories = self._inventory_files()
        folders = [*(file.parent for file in inventories), Path(self._loader.get_basedir())]
        files = [
            *inventories,
            *(file for folder in folders for name in _VARS_DIRS for file in _files_under(folder / name)),
        ]
        for argument in context.CLIARGS.get("extra_vars") or ():
            if argument.startswith("@"):
                files.append(Path(argument[1:]))
            else:
                yield argument
        yield from map(self._read_text, dict.fromkeys(files))

    def _read_text(self, file: Path) -> str:
        """Return a file's content, decrypted if necessary, or "" if it cannot be read."""
        try:
            text = file.read_text()
            return self._loader._vault.decrypt(text).decode() if is_encrypted(text) else text
        except (OSError, UnicodeDecodeError, AnsibleVaultError):
            return ""

    def _check_environment(self, fleet: InventoryFleet, task_vars: Mapping[str, Any], *, rotating: bool) -> list[str]:
        """Return the problems with the release, the secrets file and the hosts."""
        facts_by_host = _gathered_facts(fleet, task_vars)
        for name in (name for name, host_facts in facts_by_host.items() if "unreachable" in host_facts):
            for variable in (key for key in task_vars["hostvars"][name] if key.startswith("ansible-")):
                facts_by_host[name]["unreachable"] += f"; {variable} has no effect: write {variable.replace('-', '_')}"
        problems: list[str] = []
        release = self._resolve_path(fleet.shared("release_dir"))
        targets, release_errors = hosts.inspect_release(release) if fleet.shared("release_dir") else ([], [])
        problems += [
            *release_errors,
            *hosts.check_hosts(facts_by_host, fleet, hosts.release_version(str(release)), targets),
        ]
        problems += joining.find_damage(facts_by_host)
        problems += joining.find_conflicts(joining.joined_nodes(facts_by_host), fleet, rotating=rotating)
        try:
            file = self._secrets_path(fleet, task_vars)
            stored, _ = self._load_secrets(file)
        except SecretsFileError as error:
            return [*problems, str(error)]
        invalid = [f"{file}: {message}" for message in secrets.validate(stored)]
        problems += invalid or replaced.find_problems(stored, fleet, facts_by_host)
        if "next" in stored and not rotating:
            problems.append(f"{file}: a key rotation was interrupted: run rotate-keys.yml again to finish it")
        running = hosts.hosts_with_release(facts_by_host)
        if running and "fleet_key" not in stored and not fleet.shared("secrets_new"):
            problems.append(
                f"{file}: {'has no fleet_key' if stored else 'is missing'}, and {', '.join(running)} already run a "
                "fleet: restore the file, or pass -e vagus_secrets_new=true"
            )
        return problems

    def _load_secrets(self, file: Path) -> tuple[dict[str, Any], Any]:
        """Return the secrets in `file`, and Ansible's vault object if the file is encrypted (otherwise None)."""
        text = secret_file.read_text(file)
        vault = None
        if is_encrypted(text):
            vault = self._loader._vault
            try:
                text = vault.decrypt(text).decode()
            except AnsibleVaultError:
                raise SecretsFileError(
                    f"{file}: cannot be decrypted: run with --ask-vault-pass or --vault-password-file, and check the "
                    "password"
                ) from None
        return secret_file.parse(file, text), vault

    def _check_user_certificates(self, fleet: InventoryFleet) -> list[str]:
        """Return the problems with user-supplied broker certificates."""
        problems = []
        for host in fleet.brokers:
            texts = {}
            for name in ("certificate", "key", "ca"):
                if file := host[f"broker_{name}_file"]:
                    try:
                        texts[name] = self._resolve_path(file).read_text()
                    except (OSError, UnicodeDecodeError) as error:
                        reason = error.strerror if isinstance(error, OSError) else "not a text file; expected PEM"
                        problems.append(f"{host.name}: vagus_broker_{name}_file: {file} cannot be read: {reason}")
            if len(texts) == 3:
                errors = certificates.validate(
                    **texts, hosts=settings.broker_addresses_in_use(fleet), now=datetime.now(UTC)
                )
                problems += [f"{host.name}: {message}" for message in errors]
        return problems

    def _read_user_ca(self, fleet: InventoryFleet) -> str:
        for host in fleet.brokers:
            if host["broker_ca_file"]:
                return self._resolve_path(host["broker_ca_file"]).read_text()
        return ""

    def _resolve_path(self, path: str) -> Path:
        """Resolve a path relative to the playbook directory."""
        return Path(self._loader.path_dwim(path))

    def _secrets_path(self, fleet: InventoryFleet, task_vars: Mapping[str, Any]) -> Path:
        """Return the path of the secrets file. All hosts share one file, even if they come from several inventories."""
        folders = [to_native(task_vars["hostvars"][host].get("inventory_dir")) for host in fleet.hosts]
        bases = [Path(folder) for folder in folders if folder] or [Path(self._loader.get_basedir())]
        return secret_file.locate(bases, fleet.shared("secrets_file"))


def _gathered_facts(fleet: InventoryFleet, task_vars: Mapping[str, Any]) -> dict[str, dict[str, str]]:
    """Return the facts gathered from each host, for the hosts that were queried."""
    vars_by_host = {
        name: task_vars["hostvars"][name] for name in task_vars["ansible_play_hosts_all"] if name in fleet.hosts
    }
    return {
        name: hosts.parse_facts(host_vars["_vagus_common_facts"])
        for name, host_vars in vars_by_host.items()
        if "_vagus_common_facts" in host_vars
    }


def _files_under(folder: Path) -> list[Path]:
    """Return all non-hidden files under `folder`."""
    files = [path for path in folder.rglob("*") if path.is_file()]
    return [file for file in files if not any(part.startswith(".") for part in file.relative_to(folder).parts)]
