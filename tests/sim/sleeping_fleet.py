"""A simulated fleet for the tests of sleeping pairs."""

from __future__ import annotations

from itertools import combinations

from sim import layouts, storms


class Fleet(storms.StormFleet):
    """A fleet whose idle pairs have had time to fall asleep."""

    def __init__(self, seed=1, layout="large:named:", **options):
        super().__init__(seed, layouts.choose(seed, layout), **options)
        self.pairs = list(combinations(self.layout.nodes, 2))
        self.changes = []
        self._apply_faults()
        self.scheduler.run(self.warm_up_s)
        for agent in self.agents.values():
            agent.publish_links = self._recorder(agent.publish_links)

    def _recorder(self, publish):
        return lambda changes, news: (self.changes.extend(changes), publish(changes, news))

    def run(self, seconds, until=lambda: False):
        """Return the seconds that have passed."""
        start = self.scheduler.now
        self.scheduler.run(start + seconds, until)
        return self.scheduler.now - start

    def ends(self, pair):
        return [self.agents[node]._links[peer][0] for node, peer in (pair, pair[::-1])]

    def asleep(self):
        return [pair for pair in self.pairs if all(link.sleep.asleep for link in self.ends(pair))]

    def cold_pair(self):
        """Return a sleeping pair between two homes that needs a handshake."""
        distant = (pair for pair in self.asleep() if self.layout.sites[pair[0]] != self.layout.sites[pair[1]])
        return next(pair for pair in distant if not self.links._is_open(*pair))

    def moved(self):
        return {pair for pair in self.pairs if self._route(*pair) == self._route(*pair[::-1]) == "backup"}

    def on_backup(self):
        """Return the pairs of which at least one end uses the backup."""
        return {pair for pair in self.pairs if "backup" in (self._route(*pair), self._route(*pair[::-1]))}

    def cut(self, pairs):
        for a, b in pairs:
            self.network.change((a, b, "overlay"), cut=True)
            self.network.change((b, a, "overlay"), cut=True)

    def leaving(self, nodes):
        return {pair for pair in self.pairs if (pair[0] in nodes) != (pair[1] in nodes)}

    def downs(self):
        return [(change.link.peer, change.link.path, change.reason) for change in self.changes if change.new == "down"]

    def titles(self):
        return [sent.title for sent in self._sent]
