"""Carries out the owner's requests to label, move and replace a node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from vagus_controller.core.engine import Engine
from vagus_controller.core.fleet import frugality, frugality_text
from vagus_controller.core.moves.checks import is_silent
from vagus_controller.joining import naming
from vagus_controller.joining.profile_store import Profiles, ProfileStore
from vagus_controller.models.profiles import ProfileView, inherit
from vagus_controller.models.records import Refused
from vagus_controller.models.views import AddedView, Enrolment
from vagus_controller.settings.store import SettingsStore
from vagus_install.names import is_reserved
from vagus_protocol.topics import is_name


class ProfileEditor:
    """The methods raise `Refused` and `SaveError`. `now` returns the engine's monotonic time.

    `move_checks(old, new)` gives one node's checks to another.
    """

    def __init__(
        self,
        engine: Engine,
        profiles: ProfileStore,
        settings: SettingsStore,
        enrolment: Enrolment,
        now: Callable[[], float],
        move_checks: Callable[[str, str], Awaitable[None]] | None = None,
    ) -> None:
        self._engine = engine
        self._profiles = profiles
        self._settings = settings
        self._enrolment = enrolment
        self._now = now
        self._move_checks = move_checks
        self._lock = asyncio.Lock()

    def view(self, node: str) -> ProfileView:
        profile = self._profiles.get(node)
        site = self._engine.fleet.site_of(node) if profile.site is None else profile.site
        return ProfileView(name=node, label=profile.label, site=site)

    def site_of(self, node: AddedView) -> str:
        site = self._profiles.get(node.name).site
        return node.site if site is None else site

    def labels(self) -> dict[str, str]:
        """Return the label of every node, or "" if it has none. This includes the nodes that have yet to join."""
        names = {*self._engine.fleet.nodes, *(node.name for node in self._enrolment.joining().nodes)}
        return {name: self._profiles.get(name).label for name in sorted(names - self._engine.removed)}

    async def change(
        self,
        node: str,
        label: str | UnsetType,
        site: str | UnsetType | None,
        *,
        who: str,
        frugal: bool | UnsetType = UNSET,
    ) -> ProfileView:
        """Set the given choices. A site of None returns the node to the site in its own settings."""
        async with self._lock:
            before = self._profiles.get(node)
            label = before.label if label is UNSET else self._checked_label(node, label)
            site = before.site if site is UNSET else site and self.checked_site(site, node)
            override = before.frugal if frugal is UNSET else self._frugal_override(node, frugal=frugal)
            await self._profiles.change(node, label=label, site=site, frugal=override)
        if override != before.frugal:
            self._audit(who, node, f"frugal turned {'on' if frugal else 'off'} for {node}")
        if label != before.label:
            self._audit(who, node, f'label of {node} set to "{label}"' if label else f"label of {node} removed")
        if site != before.site:
            change = "reset to its own setting" if site is None else f'set to "{site}"' if site else "removed"
            self._audit(who, node, f"site of {node} {change}")
        return self.view(node)

    def name_for(self, typed: str, *, again: bool) -> tuple[str, str]:
        """Return the name and the label of a node that the owner is adding. Text that is no valid name is a label."""
        text, labels, config = naming.clean_text("name", typed), self.labels(), self._engine.config
        if not text:
            raise Refused("the name is empty: type one, such as Garage")
        holder = naming.holder_of(text, labels)
        if is_name(text):
            if holder and text not in labels:
                raise Refused(f'node {holder} already has the label "{labels[holder]}": choose another name')
            return text, ""

        def is_taken(name: str) -> bool:
            if name in labels:
                return not again or bool(labels[name])
            # A removed node's history stays under its name.
            is_used = name in (config.name, *self._engine.removed) or bool(naming.holder_of(name, labels))
            return is_used or is_reserved(name, [config.mqtt.username])

        return holder or naming.derive_name(text, is_taken), text

    def on_invited(self, node: str, label: str, site: str, *, is_new: bool) -> None:
        if is_new:
            # An earlier line for this name may have left a label, which another node can have taken since.
            self._profiles.forget(node)
        if label:
            self._profiles.note(node, label=label)
        if site and self._profiles.get(node).site is not None:
            self._profiles.note(node, site=site)

    async def replace(self, old: str, new: str, *, who: str) -> ProfileView:
        """Give `new` the profile and rules of `old`, and remove `old`. After an interruption, this can be repeated."""
        async with self._lock:
            entry = self._check_replacement(old, new)

            def moved() -> Profiles:
                profile, fleet = self._profiles.get(old), self._engine.fleet
                site = fleet.site_of(old) or self.site_of(entry)
                if site and site != fleet.site_of(new):
                    profile = replace(profile, site=site)
                if fleet.is_frugal(old) and not fleet.is_frugal(new):
                    profile = replace(profile, frugal=True)
                return {old: replace(profile, label=""), new: inherit(profile, self._profiles.get(new))}

            await self._settings.transfer_node(old, new, who=who)
            if self._move_checks is not None:
                await self._move_checks(old, new)
            await self._profiles.commit(moved)
            self._enrolment.remove(old, who=who)
        self._audit(who, new, f"node {new} has replaced {old}, and taken over its label, site and rules")
        return self.view(new)

    def _check_replacement(self, old: str, new: str) -> AddedView:
        nodes = self._engine.fleet.nodes
        entry = next((node for node in self._enrolment.joining().nodes if node.name == old), None)
        if not self._profiles.is_loaded:
            raise Refused(self._profiles.problem)
        if old == new:
            raise Refused(f"{old} cannot replace itself: name the old node and then the new one")
        if entry is None:
            raise Refused(f"{old} was not added with a join line: set up the new machine under the same name instead")
        if old in nodes and nodes[old].report_at is not None and not is_silent(self._engine.fleet, old, self._now()):
            raise Refused(f"{old} is still reporting: check that it is the old node, and switch it off first")
        if new not in nodes or nodes[new].presence is None or new in self._engine.removed:
            raise Refused(f"{new} has not reported yet: run its join line first")
        return entry

    def _frugal_override(self, node: str, *, frugal: bool) -> bool | None:
        """Return None if the node was set up with this choice, so that a later change with Ansible takes effect."""
        rosters, state = self._engine.rosters, self._engine.fleet.nodes.get(node)
        if frugal and (obstacle := frugality.find_obstacle(state, rosters.peers.mesh.entries.get(node))):
            raise Refused(frugality_text.refusal(node, obstacle))
        return None if any(each.name == node and each.wants_frugal == frugal for each in rosters.members) else frugal

    def _checked_label(self, node: str, typed: str) -> str:
        label = naming.clean_text("label", typed)
        others = {name: own for name, own in self.labels().items() if name != node}
        if label and (holder := naming.holder_of(label, others)):
            raise Refused(
                f'node {holder} is already called "{label}", and alerts must tell the two apart: add the site or a '
                "number to the label"
            )
        return label

    def checked_site(self, typed: str, node: str = "") -> str:
        """Return the site as the nodes other than `node` spell it, including those that have yet to join."""
        others = {state.site for name, state in self._engine.fleet.nodes.items() if name != node}
        others |= {self.site_of(each) for each in self._enrolment.joining().nodes if each.name != node}
        return typed if typed in others else naming.spelled_like(naming.clean_text("site", typed), others)

    def _audit(self, who: str, node: str, text: str) -> None:
        self._engine.outbox.decision(who, "settings", node, text)
