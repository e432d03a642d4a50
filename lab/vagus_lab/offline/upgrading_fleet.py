"""Modelled nodes that upgrade, with the real rollout, controller core and polling of orders."""

from __future__ import annotations

from concurrent.futures import Future

import msgspec

from vagus_agent.upgrade import UpgradeError
from vagus_agent.upgrade.remote import OrderPoller
from vagus_agent.uplink.report import last_will
from vagus_controller.ctl.client import CtlError
from vagus_controller.ctl.upgrade import RolloutRunner
from vagus_controller.upgrade.orders import OfferedRelease, Upgrades
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline.modelled_agent import ModelledAgent
from vagus_lab.offline.modelled_fleet import HUB, ModelledFleet
from vagus_protocol import __version__, upgrades
from vagus_protocol.codec import encode
from vagus_protocol.signing import node_key

OLD, NEW, KEY = "0.7.0", __version__, b"k" * 32
OFFER = OfferedRelease(NEW, "ab")
INSTALL_S = 40


class UpgradingNode(ModelledAgent):
    """An agent and its installation. `fault` is what an upgrade leads to: "crash", "cut-off" or "full-disk"."""

    def __init__(self, fleet, config, key):
        super().__init__(fleet, config, key)
        self.active = self.version = NEW if self.name == HUB else OLD
        self.previous, self.on_trial, self.fault = "", False, ""
        self.starts = self.installs = 0
        self._start_poller()
        fleet.after(self._random.uniform(0, 10), self._poll)

    @property
    def session(self):
        return f"{self.name}-{self.starts}"

    def _start_poller(self):
        self._poller = OrderPoller(lambda: self, self, lambda _: None, self._world.now)
        self._poller._worker = self

    def _poll(self):
        is_busy = self.has_power and self._poller.poll(self._world.now)
        self._world.after(1 if is_busy else 10, self._poll)

    def submit(self, execute, order, *arguments):
        future = Future()
        delay_s = INSTALL_S if order.action == "upgrade" else 1
        self._world.after(delay_s, lambda: self.has_power and future.set_result(execute(order, *arguments)))
        return future

    def query(self, state):
        if self.fault == "cut-off" and self.active == NEW:
            raise UpgradeError("no route to host")
        key, controller, now = node_key(KEY, self.name), self._world.upgrades, self._world.now
        state = msgspec.structs.replace(state, controller=self.name == HUB)
        status = controller.receive_status(self.name, upgrades.seal(upgrades.Status(nonce="1", state=state), key), now)
        return upgrades.open_sealed(controller.answer(self.name, status, OFFER, now), upgrades.UpgradeAnswer, key)

    def upgrade(self, _source, offer, *, trial):
        self.installs += 1
        if self.fault == "full-disk":
            raise UpgradeError("the disk is full")
        self.active, self.previous, self.on_trial = offer.version, self.active, trial
        self.stop()
        if not self.fault:
            self._start_agent()

    def confirm(self):
        self.on_trial = False

    def roll_back(self):
        self.active, self.on_trial = self.previous, False
        self.stop()
        self._start_agent()

    def _start_agent(self):
        self.starts, self.version = self.starts + 1, self.active
        self._world.resume(self.name)

    def unplug(self):
        self.has_power = False
        self._publish("presence", encode(last_will(self.config, self.session)), retain=True)

    def boot(self):
        self._start_poller()
        self._start_agent()


class UpgradingFleet(ModelledFleet):
    """A hub, `cluster` nodes that fail over, and `kiosks`. The fleet is also the API client of `vagusctl`."""

    def __init__(self, folder, kiosks, cluster=0):
        self.output, self._backlog = [], None
        super().__init__(folder, monitor_only=not cluster)
        self.delivers_assignments = True
        self.restart_upgrades()
        self.cluster = [self.join(f"pi-{n}", "home", monitor_only=False) for n in range(cluster)]
        self.kiosks = [self.join(f"kiosk-{n}", f"shop-{n}") for n in range(kiosks)]
        self.run(60)

    def _new_agent(self, config, key):
        return UpgradingNode(self, config, key)

    def restart_upgrades(self):
        self.upgrades = Upgrades(
            None, KEY, lambda: self.agents, now=self.now, save=lambda state: setattr(self, "_backlog", state)
        )
        self.upgrades.backlog.restore(self._backlog)

    def request(self, method, path, body=None):
        answer = []
        match method, path:
            case "POST", "/upgrades":
                self.upgrades.order(body["node"], upgrades.Order(id=body["id"], action=body["action"]), "", self.now)
            case "POST", "/upgrades/waiting":
                self.upgrades.wait_for(body["nodes"], body["version"], "")
            case "DELETE", "/upgrades/waiting":
                self.upgrades.cancel_waiting()
            case "GET", "/upgrades":
                answer = self.upgrades.view(OFFER, self.now)
            case "GET", "/fleet":
                snapshot = EngineSnapshot(
                    self.engine, self.now, incidents=self.engine.incidents.tracker.briefs(self.now)
                )
                answer = msgspec.structs.replace(snapshot.full_view(), version=NEW)
        return msgspec.json.encode(answer)

    def roll_out(self, *names, **options):
        """Run `vagusctl upgrade` with its default times, and return its error, if any."""
        try:
            RolloutRunner(self, self.output.append, 30, 180, clock=lambda: self.now, sleep=self.run).run(
                names, **options
            )
        except CtlError as error:
            return str(error)
        return ""

    def live(self, seconds):
        """Let time pass, and start the upgrades of returning nodes as the daemon does."""
        end = self.now + seconds
        while self.now < end:
            self.run(5)
            self.engine.lost_upgrades = self.upgrades.backlog.lost_upgrades
            self.engine.failed_upgrades = self.upgrades.backlog.failed_upgrades
            self.upgrades.save_backlog()
            if due := self.upgrades.take_due(NEW, self.now):
                self.roll_out(*due)

    @property
    def behind(self):
        return [node for node in self.agents.values() if node.active != NEW or node.on_trial]
