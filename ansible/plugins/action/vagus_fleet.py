"""The `vagus_fleet` action, which connects Ansible to `vagus_inventory` on the control machine.

The `do` option selects the operation:

    read      Validate the inventory. With `what: [secrets]`, also check that the secrets file is readable.
    names     Return each node's name, even if the inventory has other errors.
    check     Validate the inventory, release, secrets file and host facts. Report all problems; change nothing.
    secrets   Generate the secrets that are missing from the secrets file.
    stage     Add the next keys to the secrets file, alongside the current ones.
    promote   Make the staged keys listed in `what` the current ones.
    plan      Return this host's plan, as if `what` were promoted. It has secrets, so the task needs no_log.
"""

from __future__ import annotations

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
    from vagus_install.machine import Failed
    from vagus_inventory import certificates, hosts, plan, secret_file, secrets, settings, variables
    from vagus_inventory import joined as joining
    from vagus_inventory.fleet import GROUPS, Fleet, read
    from vagus_inventory.native import native
    from vagus_inventory.secret_file import Unusable
    from vagus_inventory.variables import Unreadable
    from vagus_inventory.yaml_source import Written
except ModuleNotFoundError as error:
    raise AnsibleError(
        f"Python package {error.name} is missing from Ansible's environment ({sys.executable}): run pip install "
        "'/path/to/vagus[ansible]' there; see docs/ansible.md"
    ) from error
finally:
    sys.path.pop(0)

_BATCHES = "vagus_rollout_batches"
_VARIABLES = ("group_vars", "host_vars")
# Matches the start of a host list in a YAML or INI inventory.
_LISTS_HOSTS = re.compile(r"^\s*hosts\s*:|^\[[\w:.-]+\]\s*$", re.MULTILINE)


class ActionModule(ActionBase):  # type: ignore[misc]
    _supports_check_mode = True
    TRANSFERS_FILES = False

    def run(self, tmp: Any = None, task_vars: Mapping[str, Any] | None = None) -> dict[str, Any]:
        result: dict[str, Any] = super().run(tmp, task_vars)
        assert task_vars is not None
        _, arguments = self.validate_argument_spec(
            {
                "do": {"choices": ["read", "names", "check", "secrets", "stage", "promote", "plan"], "required": True},
                "what": {"type": "list", "elements": "str", "default": []},
            }
        )
        do, what = native([arguments["do"], arguments["what"]])
        fleet, problems = self._fleet(task_vars)
        if do == "names" and fleet is not None:
            return result | {"changed": False, "names": {node.host.name: node.name for node in fleet.nodes}}
        if do == "check" and fleet is not None:
            problems += settings.own_mistakes(fleet) if problems else settings.mistakes(fleet)
            problems += self._given(fleet)
            problems += self._outside(fleet, task_vars, rotates="rotation" in what)
        if problems or fleet is None:
            count = "1 problem" if len(problems) == 1 else f"{len(problems)} problems"
            told = "".join(f"\n  - {problem}" for problem in problems)
            raise AnsibleActionFail(f"{count}; no host was changed.{told}")
        for warning in settings.warnings(fleet) if do == "check" else ():
            self._display.warning(warning)
        if do == "read" and "secrets" not in what:
            return result | {"changed": False, "hosts": list(fleet.hosts)}
        try:
            return result | self._with_secrets(do, what, fleet, task_vars)
        except (Unusable, Failed) as error:
            raise AnsibleActionFail(str(error)) from None

    def _with_secrets(self, do: str, what: list[str], fleet: Fleet, task_vars: Mapping[str, Any]) -> dict[str, Any]:
        file = self._file(fleet, task_vars)
        kept, vault = self._kept(file)
        joined = joining.nodes(_seen(fleet, task_vars))
        whole, made = secrets.completed(
            kept,
            users=settings.users(fleet),
            tunnels=plan.tunnels(fleet),
            hosts=plan.certificate_hosts(fleet),
            random=os.urandom,
            joined=[entry.name for entry in joined],
        )
        if do in ("secrets", "stage", "promote"):
            if do == "stage":
                whole, more = secrets.staged(whole, settings.users(fleet), os.urandom)
                made += more
            elif do == "promote":
                if set(what) & set(whole.get("next", {})):
                    made.append(f"now current: {', '.join(what)}")
                whole = secrets.with_next(whole, what)
            changed = whole != kept
            if not self._task.check_mode:
                if changed:
                    secret_file.write(file, whole, vault)
                secret_file.hide(file)
            return {"changed": changed, "file": str(file), "made": made}
        if do == "plan":
            host = fleet.hosts[task_vars["inventory_hostname"]]
            whole = secrets.with_next(whole, what)
            release = self._path(host["release_dir"]).resolve()
            named = {
                "release_dir": str(release),
                "version": hosts.release_version(str(release)),
                "secrets_file": str(file),
            }
            planned = plan.host_plan(fleet, host, whole, self._given_ca(fleet), joined)
            if "broker" in planned and host["broker_certificate_file"]:
                for name in ("certificate", "key"):
                    planned["broker"][name] = self._path(host[f"broker_{name}_file"]).read_text()
            return {"changed": False, **named, **planned}
        return {"changed": False, "hosts": list(fleet.hosts)}

    def _fleet(self, task_vars: Mapping[str, Any]) -> tuple[Fleet | None, list[str]]:
        groups = native({group: task_vars["groups"].get(group, []) for group in GROUPS})
        given: dict[str, dict[str, Any]] = {}
        for name in dict.fromkeys(host for members in groups.values() for host in members):
            theirs = task_vars["hostvars"][name]
            keys = [key for key in map(native, theirs) if key.startswith("vagus_") or key == "ansible_host"]
            given[name] = {key: self._read(theirs, key) for key in keys}
        fleet, problems = read(groups, given, variables.declared(), Written(self._sources()))
        problems += self._unread(task_vars)
        # Ansible computes a play's batches before it loads any host variables.
        if any(_BATCHES in theirs for theirs in given.values()) and _BATCHES not in load_extra_vars(self._loader):
            problems.append(f"{_BATCHES}: has no effect in the inventory: pass it on the command line with -e")
        return fleet, problems

    def _read(self, theirs: Mapping[str, Any], variable: str) -> Any:
        """Return a host variable, or `Unreadable` with the reason if its template or vault value fails."""
        try:
            value = native(theirs[variable])
        except AnsibleError as error:
            return Unreadable(str(error.message))
        # Before 2.19, ansible-core returns a template unrendered if it uses an undefined variable.
        return Unreadable(f"{value!r} uses an undefined variable") if self._templar.is_template(value) else value

    def _unread(self, task_vars: Mapping[str, Any]) -> list[str]:
        """Return a problem for each inventory file that Ansible could not parse completely.

        Ansible itself only warns, and continues with the hosts that it read before the error.
        """
        whole = native(task_vars["hostvars"]._inventory._inventory.processed_sources)
        return [
            f"{file}: Ansible cannot parse all of it, and would skip hosts: see its first warnings"
            for file in self._inventories()
            if str(file) not in whole and _LISTS_HOSTS.search(self._text(file))
        ]

    def _inventories(self) -> list[Path]:
        """Return the inventory files, excluding group_vars and host_vars."""
        found = []
        for place in map(Path, context.CLIARGS.get("inventory") or ()):
            found += sorted(_below(place)) if place.is_dir() else [place]
        return [file for file in found if not set(_VARIABLES) & set(file.parts)]

    def _sources(self) -> Iterator[str]:
        """Yield the source text of all variables: inventories, group_vars and host_vars files, and -e arguments."""
        inventories = self._inventories()
        folders = [*(file.parent for file in inventories), Path(self._loader.get_basedir())]
        files = [*inventories, *(file for folder in folders for name in _VARIABLES for file in _below(folder / name))]
        for given in context.CLIARGS.get("extra_vars") or ():
            if given.startswith("@"):
                files.append(Path(given[1:]))
            else:
                yield given
        yield from map(self._text, dict.fromkeys(files))

    def _text(self, file: Path) -> str:
        """Return a file's content, decrypted if necessary, or "" if it cannot be read."""
        try:
            text = file.read_text()
            return self._loader._vault.decrypt(text).decode() if is_encrypted(text) else text
        except (OSError, UnicodeDecodeError, AnsibleVaultError):
            return ""

    def _outside(self, fleet: Fleet, task_vars: Mapping[str, Any], *, rotates: bool) -> list[str]:
        """Return the problems with the release, the secrets file and the hosts."""
        seen = _seen(fleet, task_vars)
        for name in (name for name, said in seen.items() if "unreachable" in said):
            for variable in (key for key in task_vars["hostvars"][name] if key.startswith("ansible-")):
                seen[name]["unreachable"] += f"; {variable} has no effect: write {variable.replace('-', '_')}"
        problems: list[str] = []
        release = self._path(fleet.shared("release_dir"))
        targets, wrong = hosts.release_in(release) if fleet.shared("release_dir") else ([], [])
        problems += [*wrong, *hosts.problems(seen, fleet, hosts.release_version(str(release)), targets)]
        problems += joining.problems(joining.nodes(seen), fleet, rotates=rotates)
        try:
            file = self._file(fleet, task_vars)
            kept, _ = self._kept(file)
        except Unusable as error:
            return [*problems, str(error)]
        problems += [f"{file}: {mistake}" for mistake in secrets.mistakes(kept)]
        if "next" in kept and not rotates:
            problems.append(f"{file}: a key rotation was interrupted: run rotate-keys.yml again to finish it")
        running = hosts.fleet_is_running(seen)
        if running and "fleet_key" not in kept and not fleet.shared("secrets_new"):
            problems.append(
                f"{file}: {'has no fleet_key' if kept else 'is missing'}, and {', '.join(running)} already run a "
                "fleet: restore the file, or pass -e vagus_secrets_new=true"
            )
        return problems

    def _kept(self, file: Path) -> tuple[dict[str, Any], Any]:
        """Return the secrets in `file`, and the vault that it was encrypted with, if any."""
        text = secret_file.text(file)
        vault = None
        if is_encrypted(text):
            vault = self._loader._vault
            try:
                text = vault.decrypt(text).decode()
            except AnsibleVaultError:
                raise Unusable(
                    f"{file}: cannot be decrypted: run with --ask-vault-pass or --vault-password-file, and check the "
                    "password"
                ) from None
        return secret_file.parsed(file, text), vault

    def _given(self, fleet: Fleet) -> list[str]:
        """Return the problems with user-supplied broker certificates."""
        problems = []
        for host in fleet.brokers:
            texts = {}
            for name in ("certificate", "key", "ca"):
                if file := host[f"broker_{name}_file"]:
                    try:
                        texts[name] = self._path(file).read_text()
                    except (OSError, UnicodeDecodeError) as error:
                        why = error.strerror if isinstance(error, OSError) else "not a text file; expected PEM"
                        problems.append(f"{host.name}: vagus_broker_{name}_file: {file} cannot be read: {why}")
            if len(texts) == 3:
                wrong = certificates.mistakes(**texts, hosts=settings.sought_brokers(fleet), now=datetime.now(UTC))
                problems += [f"{host.name}: {what}" for what in wrong]
        return problems

    def _given_ca(self, fleet: Fleet) -> str:
        for host in fleet.brokers:
            if host["broker_ca_file"]:
                return self._path(host["broker_ca_file"]).read_text()
        return ""

    def _path(self, path: str) -> Path:
        """Resolve a path relative to the playbook directory."""
        return Path(self._loader.path_dwim(path))

    def _file(self, fleet: Fleet, task_vars: Mapping[str, Any]) -> Path:
        """Return the path of the secrets file, which is the same for all hosts even with several inventories."""
        folders = [native(task_vars["hostvars"][host].get("inventory_dir")) for host in fleet.hosts]
        bases = [Path(folder) for folder in folders if folder] or [Path(self._loader.get_basedir())]
        return secret_file.place(bases, fleet.shared("secrets_file"))


def _seen(fleet: Fleet, task_vars: Mapping[str, Any]) -> dict[str, dict[str, str]]:
    """Return the facts gathered from each host, for the hosts that were queried."""
    told = {name: task_vars["hostvars"][name] for name in task_vars["ansible_play_hosts_all"] if name in fleet.hosts}
    return {name: hosts.facts(own["_vagus_common_seen"]) for name, own in told.items() if "_vagus_common_seen" in own}


def _below(folder: Path) -> list[Path]:
    """Return all non-hidden files under `folder`."""
    files = [path for path in folder.rglob("*") if path.is_file()]
    return [file for file in files if not any(part.startswith(".") for part in file.relative_to(folder).parts)]
