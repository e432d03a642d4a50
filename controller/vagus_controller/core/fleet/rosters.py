"""Who the fleet's members are, as they say themselves, and the roster that each of them gets.

A member is a node that has shown a card: its addresses, signed with its own key. The members are part of the standing
orders (`orders.py`), which only controllers can sign. So a node that is away stays a member whoever leads, and an
address stays with the node that had it first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from vagus_controller.config import Join
from vagus_controller.core.fleet import cards
from vagus_controller.core.fleet.facts import (
    CardFault,
    Taken,
)
from vagus_controller.text.fleet import card_fault
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import BrokerAddress, Card, Member, Roster
from vagus_protocol.signing import open_card, seal_roster


class Rosters:
    def __init__(
        self, fleet: str, nodes: tuple[str, ...], key: Callable[[str], bytes], join: Join | None = None
    ) -> None:
        """`nodes`: those of the configuration, all if empty; `key(node)`: its key."""
        self._fleet = fleet
        self._expected = frozenset(nodes)
        self._key = key
        self._brokers = tuple(BrokerAddress(host=each, port=join.broker_port) for each in join.brokers) if join else ()
        self._former_brokers = join.former_brokers if join else ()
        # sorted by name
        self.members: tuple[Member, ...] = ()
        # node → the newest that it said of itself, until that is looked at
        self._cards: dict[str, Member] = {}
        # node and reason, until they are reported
        self._faults: list[tuple[str, CardFault]] = []
        # those that take a roster
        self._takers: set[str] = set()
        self._epoch = self._generation = 0
        # node → its roster as it was sent
        self.told: dict[str, bytes] = {}

    def follow(self, members: tuple[Member, ...]) -> None:
        """As another leader, or an earlier life of ours, had them. Release 0.2 did not check them."""
        checked = [(each, cards.check(each)) for each in members if not self._expected or each.name in self._expected]
        self.members, self._faults = (), []
        # Of two spellings of one address, the canonical one is an agent's own: it goes first.
        checked.sort(key=lambda each: _claims(each[0]) != _claims(each[1].member or each[0]))
        for member, result in checked:
            self._admit(member.name, result)

    def on_card(self, node: str, text: str) -> Card | Rejected:
        card = open_card(text, self._key(node), self._fleet, node)
        if isinstance(card, Card):
            self._takers.add(node)
            self._cards[node] = card.member
        return card

    def expect(self, name: str) -> None:
        """A node that was added while we run."""
        if self._expected:
            self._expected |= {name}

    def remove(self, name: str) -> bytes | None:
        """Nobody has it as a peer any more, nor it anybody. An empty roster for it, while it can still be told."""
        taker = name in self._takers
        self._takers.discard(name)
        self._cards.pop(name, None)
        self.members = tuple(member for member in self.members if member.name != name)
        self.told.clear()
        if not taker:
            return None
        self._generation += 1
        last = Roster(v=1, fleet=self._fleet, node=name, epoch=self._epoch, generation=self._generation, members=())
        return seal_roster(last, self._key(name))

    def begin_epoch(self) -> None:
        """Everybody must be told under the new epoch."""
        self._generation = 0
        self.told.clear()

    def settle(self) -> Iterator[tuple[str, str]]:
        """Take the cards that came since. Node and reason for each that cannot be."""
        before, new, self._cards = self.members, self._cards, {}
        for name, member in sorted(new.items()):
            self._admit(name, cards.check(member))
        if self.members is not before:
            self.told.clear()
        faults, self._faults = self._faults, []
        yield from ((name, card_fault(fault)) for name, fault in faults)

    def _admit(self, name: str, checked: cards.Checked) -> None:
        member = checked.member
        self._faults += [(name, fault) for fault in checked.faults]
        if member is None or member in self.members:
            return
        others, claims = [each for each in self.members if each.name != name], _claims(member)
        for other in others:
            if taken := claims & _claims(other):
                self._faults.append((name, Taken(other.name, min(taken))))
                return
        self.members = tuple(sorted((*others, member), key=lambda each: each.name))

    def due(self, epoch: int) -> Iterator[tuple[str, bytes]]:
        """Node and roster, for each that has not been told what counts now."""
        self._epoch = epoch
        for node in sorted(self._takers - self.told.keys()):
            self._generation += 1
            roster = Roster(
                v=1,
                fleet=self._fleet,
                node=node,
                epoch=epoch,
                generation=self._generation,
                members=self.members,
                brokers=self._brokers,
                former_brokers=self._former_brokers,
            )
            self.told[node] = seal_roster(roster, self._key(node))
            yield node, self.told[node]


def _claims(member: Member) -> set[str]:
    """What only one node can have."""
    inner = (address for addresses in member.paths.values() for address in addresses)
    return {*member.addresses, *inner, *(tunnel.key for tunnel in member.tunnels.values())}
