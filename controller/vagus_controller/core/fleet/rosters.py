"""Tracks the fleet's members and builds the roster (the signed member list) for each node.

A node becomes a member by sending a card. The card lists the node's addresses, and is signed with the node's own key.
If two cards claim the same address, the node that claimed the address first keeps it. A node that joined with
a join line may use only the Tailscale addresses that were recorded then.

A roster lists only the node's own peers, which `peering.py` chooses. It never has more links than an agent accepts, so
no agent has to drop a peer.

The leading controller signs and publishes the member list, so that the next leader can take the list over (see
`leader/orders.py`). After a change of leader, offline nodes are therefore still members, and every address still has
the same owner.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping

from msgspec.structs import replace

from vagus_controller.config import JoinConfig
from vagus_controller.core.fleet import cards, restricted
from vagus_controller.core.fleet.facts import (
    CardFault,
    ClaimConflict,
    JoinRecord,
)
from vagus_controller.core.fleet.mesh import is_monitored
from vagus_controller.core.fleet.peering import PeerPlan
from vagus_controller.core.fleet.text import card_fault
from vagus_faults.observation import ClaimRefusal
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import BrokerAddress, Card, Member, Peering, Roster
from vagus_protocol.signing import open_card, seal_roster


class Rosters:
    def __init__(
        self, fleet: str, nodes: tuple[str, ...], key: Callable[[str], bytes], join: JoinConfig | None = None
    ) -> None:
        """Create an empty member list.

        `nodes` lists the configured nodes. If `nodes` is empty, any node may join. `key(node)` returns a node's key.
        """
        self._fleet = fleet
        self._expected = frozenset(nodes)
        self._key = key
        self._brokers = tuple(BrokerAddress(host=host, port=join.broker_port) for host in join.brokers) if join else ()
        self._former_brokers = join.former_brokers if join else ()
        self._join = join
        self.peers = PeerPlan()
        self._members: dict[str, Member] = {}
        self._sorted_members: tuple[Member, ...] | None = ()
        # The owner of each address and WireGuard key of the members, and of each address in the join records.
        self._owners: dict[str, str] = {}
        self._recorded_owners: dict[str, str] = {}
        # The members whose entry in other nodes' rosters has changed since the last call of `due`.
        self._edited: set[str] = set()
        self._is_failover_sent = False
        # The latest card (signed list of addresses and keys) from each node, until `process_cards` handles it.
        self._cards: dict[str, Member] = {}
        self._records: Mapping[str, JoinRecord] = {}
        # The latest card of each node whose address was refused, and the reason.
        self._refused: dict[str, tuple[Member, ClaimRefusal]] = {}
        # The errors found in nodes' cards that have not been reported yet, as (node, error).
        self._faults: list[tuple[str, CardFault]] = []
        # The nodes that have sent their addresses and keys, and are therefore sent the member list.
        self._recipients: set[str] = set()
        self._epoch = self._generation = 0
        # The signed member list that was last sent to each node.
        self.sent: dict[str, bytes] = {}

    @property
    def members(self) -> tuple[Member, ...]:
        """The members, sorted by name. The same tuple is returned until a member changes."""
        if self._sorted_members is None:
            self._sorted_members = tuple(member for _, member in sorted(self._members.items()))
        return self._sorted_members

    def adopt(self, members: tuple[Member, ...], peering: Peering | None = None) -> None:
        """Take over the member list that another controller published, or that was saved before a restart.

        The members are validated again, because release 0.2 did not validate them.
        """
        checked = [
            (each, cards.validate(each)) for each in members if not self._expected or each.name in self._expected
        ]
        self._members, self._sorted_members, self._owners, self._faults = {}, (), {}, []
        self.peers.adopt(peering)
        # Two members may claim the same address with different spellings. Real agents always use the normalised
        # spelling. Admit the members with that spelling first, so that they keep their addresses.
        checked.sort(key=lambda each: _claims(each[0]) != _claims(each[1].member or each[0]))
        for member, result in checked:
            # Do not check the join records: the members have passed that check, or were admitted before it existed.
            self._admit(member.name, result, check_records=False)
        self._retry_refused()

    @property
    def refusals(self) -> tuple[ClaimRefusal, ...]:
        return tuple(refusal for _, refusal in self._refused.values())

    def set_records(self, records: Mapping[str, JoinRecord]) -> None:
        """Set the addresses that the nodes got when they joined with a join line."""
        if records != self._records:
            joined, allowed = set(filter(self._has_joined, self._members)), set(filter(self._may_fail_over, records))
            self._records = records
            self._recorded_owners = {
                address: node for node, each in records.items() for address in (*each.addresses, *each.backup_addresses)
            }
            self._retry_refused()
            self._edited |= joined.symmetric_difference(filter(self._has_joined, self._members))
            self._edited |= allowed.symmetric_difference(filter(self._may_fail_over, records)) & self._members.keys()

    def restriction(self, name: str) -> JoinRecord | None:
        """Return the node's record if it joined with a shared line, and None for any other node."""
        record = self._records.get(name)
        return record if record is not None and record.is_restricted else None

    def _retry_refused(self) -> None:
        self._cards = {name: member for name, (member, _) in self._refused.items()} | self._cards

    def _has_joined(self, name: str) -> bool:
        """Return whether the member's service addresses are those that were recorded when it joined."""
        return name in self._records and set(self._members[name].addresses) <= set(self._records[name].addresses)

    def _may_fail_over(self, name: str) -> bool:
        return name in self._records and self._records[name].may_fail_over

    def _is_ready_for_failover(self) -> bool:
        """Return whether the nodes that joined for monitoring only should add their backup now.

        The controller's own node goes first, because the others need it to find each other.
        """
        if self._join is None or self._join.monitor_only:
            return False
        own_addresses = {str(network.network_address + 1) for network in self._join.backup_networks}
        own = {name for name, record in self._records.items() if own_addresses.intersection(record.backup_addresses)}
        return own <= {member.name for member in self.members if member.tunnels}

    def on_card(self, node: str, text: str) -> Card | Rejected:
        card = open_card(text, self._key(node), self._fleet, node)
        if isinstance(card, Card):
            self._recipients.add(node)
            self._cards[node] = card.member
        return card

    def expect(self, name: str) -> None:
        """Accept a node that was added while the controller is running."""
        if self._expected:
            self._expected |= {name}

    def remove(self, name: str) -> bytes | None:
        """Remove a node from the fleet's member list.

        Return an empty member list to send to the removed node, or None if that node does not get its peers from the
        controller.
        """
        is_recipient = name in self._recipients
        self._recipients.discard(name)
        self._cards.pop(name, None)
        self._refused.pop(name, None)
        self._forget(name)
        self.sent.pop(name, None)
        if not is_recipient:
            return None
        self._generation += 1
        final_roster = Roster(
            v=1, fleet=self._fleet, node=name, epoch=self._epoch, generation=self._generation, members=()
        )
        return seal_roster(final_roster, self._key(name))

    def start_epoch(self) -> None:
        """Forget which member lists were sent, because a new leader must send the list to every node again."""
        self._generation = 0
        self.sent.clear()

    def process_cards(self) -> Iterator[tuple[str, str]]:
        """Process the newly received cards, and yield (node, reason) for each error.

        A card is a node's signed list of its addresses and keys.
        """
        previous, new, self._cards = self.members, self._cards, {}
        for name, member in sorted(new.items()):
            record = self.restriction(name)
            checked = cards.validate(restricted.limit_member(member, record) if record else member)
            self._refused.pop(name, None)
            if refusal := self._admit(name, checked, check_records=True):
                self._refused[name] = member, refusal
        if self.members is not previous:
            # Another node may have given up the address that a refused card claims.
            self._retry_refused()
        faults, self._faults = self._faults, []
        yield from ((name, card_fault(fault)) for name, fault in faults)

    def _admit(self, name: str, checked: cards.CheckedCard, *, check_records: bool) -> ClaimRefusal | None:
        """Put a card's node into the member list, unless the card has a fault. Return the refusal of an address."""
        member, earlier = checked.member, self._members.get(name)
        self._faults += [(name, fault) for fault in checked.faults]
        if member is None or member == earlier:
            return None
        record = self._records.get(name) if check_records else None
        owners = ChainMap(self._owners, self._recorded_owners if check_records else {})
        if claim := cards.find_false_claim(member, earlier, record, owners):
            self._faults.append((name, claim))
            # The peers keep the node's earlier entry. That entry still works if the card only appends addresses.
            works = earlier is not None and member.addresses[: len(earlier.addresses)] == earlier.addresses
            return ClaimRefusal(claim, "", excludes=not works)
        claims = _claims(member)
        if conflicts := [(owner, each) for each in claims if (owner := self._owners.get(each, name)) != name]:
            self._faults.append((name, ClaimConflict(*min(conflicts))))
            return None
        self._forget(name)
        self._members[name], self._sorted_members = member, None
        self._owners.update(dict.fromkeys(claims, name))
        self._edited.add(name)
        return None

    def _forget(self, name: str) -> None:
        if (member := self._members.pop(name, None)) is not None:
            self._sorted_members = None
            for claim in _claims(member):
                del self._owners[claim]

    def due(self, epoch: int) -> Iterator[tuple[str, bytes]]:
        """Yield (node, signed member list) for each node that has not been sent its current list."""
        self._epoch = epoch
        self.peers.set_members(self.members)
        outdated = self._pop_outdated()
        waiting = sorted((self._recipients - self.sent.keys()) | (self._recipients & outdated))
        if not waiting:
            return
        failover = self._is_ready_for_failover()
        if failover != self._is_failover_sent:
            waiting, self._is_failover_sent = sorted(self._recipients), failover
        for node in waiting:
            self._generation += 1
            members = self.listed_for(node)
            roster = Roster(
                v=1,
                fleet=self._fleet,
                node=node,
                epoch=epoch,
                generation=self._generation,
                members=members,
                brokers=self._brokers,
                former_brokers=self._former_brokers,
                joined=tuple(member.name for member in members if self._has_joined(member.name)),
                failover=failover and self._may_fail_over(node) and not self.peers.is_frugal(node),
                frugal=self.peers.is_frugal(node),
            )
            self.sent[node] = seal_roster(roster, self._key(node))
            yield node, self.sent[node]

    def _pop_outdated(self) -> set[str]:
        """Return the nodes whose roster has changed since the last call."""
        edited, self._edited = self._edited, set()
        outdated = self.peers.pop_changed().union(edited, *map(self.peers.witnesses_of, edited))
        mesh = self.peers.mesh.spare_links.keys()
        if not mesh.isdisjoint(edited):
            outdated.update(mesh)
        if outdated:
            outdated |= self._recipients - self._members.keys()
        return outdated

    def listed_for(self, node: str) -> tuple[Member, ...]:
        """Return the node itself and its peers, sorted by name."""
        mesh = self.peers.mesh.spare_links
        # A node whose card was refused gets the mesh, because it may need one of those peers to reach the broker.
        names = mesh if node in mesh or node not in self._members else (node,)
        witnesses = (self._members[name] for name in self.peers.witnesses_of(node) if name in self._members)
        listed = {each.name: _on_primary_path(each) for each in witnesses} | {
            name: self._members[name] for name in names if name in self._members
        }
        own, record = self._members.get(node), self._records.get(node)
        if own is not None and is_monitored(own) and record is not None and not record.may_fail_over:
            # A node without a backup has no use for its peers' tunnels and subnets.
            listed = {name: _on_primary_path(each) if each.tunnels else each for name, each in listed.items()}
        return tuple(member for _, member in sorted(listed.items()))


def _on_primary_path(member: Member) -> Member:
    """Return the entry for a witness. It has no backup, which takes a second link and may need the mesh's relay."""
    return replace(member, paths=dict([*member.paths.items()][:1]), tunnels={}, subnets=())


def _claims(member: Member) -> set[str]:
    """Return the member's addresses and keys, which no other node may use."""
    return {*cards.addresses_of(member), *(tunnel.key for tunnel in member.tunnels.values())}
