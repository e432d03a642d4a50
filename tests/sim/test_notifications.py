"""Compares every notification with the simulated true state. `vagus_lab/soak/judge.py` describes the checks."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from itertools import pairwise
from typing import Any

import pytest

from sim import storms
from sim.layouts import ANY, FOUR_NODES
from support import wording
from support.seed_share import sixth
from vagus_controller.views.faults import find_faults
from vagus_lab.soak.judge import CHECKS, OUTAGE_S, FailedCheck, RunRecord, SentNotification, judge

SEEDS = range(12)
UNSEEN_REPAIR = "Tailscale recovers between two nodes that do not report"
OVER = "This problem is over."
# Each case is a seed, which is odd for a fleet with etcd, and its faults.
CASES: dict[str, tuple[int, str] | tuple[int, str, str]] = {
    "blip": (0, "uplink-down:c:0:10"),
    "reboot": (0, "power-shutdown:c:0:45"),
    "failover": (0, "overlay-cut:c:0:90"),
    "clean shutdown": (0, "power-shutdown:c:0:160"),
    "clean shutdown of an etcd member": (1, "power-shutdown:c:0:160"),
    "etcd member shuts down just before another one returns": (51, "power-shutdown:c:90:240 power-shutdown:d:329:240"),
    "stopped agent loses Tailscale": (0, "agent-stop:c:0:170 overlay-cut:c:30:140"),
    "stopped agent loses its line": (0, "agent-stop:c:0:170 uplink-down:c:30:140"),
    "agent restarts during an outage": (0, "overlay-cut:c:0:200 agent-stop:c:80:60"),
    "two agents stop and one returns": (0, "agent-stop:c:0:180 agent-stop:d:5:60"),
    "both paths of a pair fail": (0, "overlay-pair:c,d:0:160 backup-pair:c,d:0:160"),
    "agent stops while its pair is cut off": (0, "overlay-pair:c,d:0:140 backup-pair:c,d:0:140 agent-stop:d:60:80"),
    "agent dies while the controller is down": (0, "controller-kill::0:40 agent-kill:e:20:130"),
    "Tailscale recovers while the agent is stopped": (0, "overlay-cut:c:0:30 agent-stop:c:15:150"),
    "two paths fail while a node is off": (
        0,
        "overlay-cut:d:0:10 backup-cut:c:20:150 power-cut:b:30:170 overlay-cut:b,c,d,e:38:150",
    ),
    "recurring outage": (0, "uplink-down:c:0:85 uplink-down:c:140:85 uplink-down:c:280:85 uplink-down:c:450:250"),
    "node of a stuck pair dies": (0, "overlay-pair:b,e:0:470 backup-cut:e:0:470 uplink-down:e:130:340"),
    "both nodes of a stuck pair die": (
        262793986,
        "overlay-cut:b,c,d,e:0:10 backup-cut:e:90:150 overlay-cut:e:130:90 controller-kill::170:20 "
        "agent-stop:d:211:150 power-cut:e:221:90 backup-cut:d:241:10 power-shutdown:c:264:45",
    ),
    "agent stops during a blip of the backup, and then Tailscale fails": (
        9011,
        "uplink-down:d:0:10 backup-cut:e:90:10 agent-stop:d:91:160 overlay-cut:e:111:140",
    ),
    "Tailscale fails everywhere, and a silent node's links are noticed last": (
        223884072,
        "mqtt-cut:e:298:150 overlay-cut:b,c,d,e:345:90",
    ),
    "the same while another node's backup is down": (
        223884072,
        "overlay-cut:b,c,d,e:0:10 backup-cut:b:257:90 mqtt-cut:e:298:150 overlay-cut:b,c,d,e:345:90",
    ),
    "the same just after one node's Tailscale has recovered": (
        223884072,
        "overlay-cut:b,c,d,e:0:10 overlay-cut:c:90:240 power-cut:d:91:10 uplink-down:c:104:150 backup-cut:b:257:90 "
        "mqtt-cut:e:298:150 overlay-cut:b,c,d,e:345:90",
    ),
    "node returns, and its pair stays cut off by a peer's fault": (
        20,
        "uplink-down:b:0:150 overlay-pair:b,c:116:240 backup-cut:c:126:90 agent-stop:c:166:20",
    ),
    "node returns, and its peer shuts down": (
        53,
        "uplink-down:e:90:240 mqtt-cut:b:113:45 overlay-pair:b,e:304:240 uplink-down:e:347:45 power-shutdown:b:350:90",
    ),
    "node returns, and a peer's backup fails at once": (
        223884072,
        "overlay-cut:c:90:240 uplink-down:c:104:150 backup-cut:b:257:90",
    ),
    UNSEEN_REPAIR: (0, "overlay-pair:c,d:0:90 mqtt-cut:c:75:70 mqtt-cut:d:75:70"),
    "lost quorum passes through other incidents": (
        42055,
        "agent-stop:c:90:10 etcd-stop:c:93:240 overlay-cut:c:96:45 etcd-stop:d:101:240",
    ),
    "lost quorum": (1, "etcd-stop:c:0:160 etcd-stop:d:0:160"),
}

HOME = "pi1,pi2,pi3"
# Each of these cases also has its layout.
CASES |= {
    "node of a dark home answers pings again without its agent": (
        785262,
        "uplink-down:pi2:90:90 agent-kill:pi1:100:20 overlay-cut:pi1:113:10 agent-stop:pi2:138:180 "
        "overlay-cut:pi1:234:90",
        "reference:named:pi1,pi2,pi3",
    ),
    "controller goes offline before a dead node is reported": (
        782015,
        "power-cut:pi1,pi2:0:150 power-cut:pi4:83:45 uplink-down:vps:126:60",
        "reference:unnamed:pi1,pi2,pi3",
    ),
    "only the controller's machine, without Tailscale, can ping a stopped agent's node": (
        782107,
        "agent-stop:pi2:0:140 overlay-cut:pi1:13:130 line-down:pi1,pi2:44:90",
        "two-homes:unnamed:",
    ),
    "Tailscale fails on a node while its peer is unreachable": (
        784261,
        "uplink-down:pi3:90:150 overlay-cut:pi1:224:240 power-cut:pi3:272:10",
        "home:unnamed:",
    ),
    "node shuts down while its neighbour's agent restarts": (
        31267,
        "agent-stop:pi4:90:90 power-shutdown:pi3:91:240",
        "two-homes-vps:named:pi1,pi3,vps",
    ),
    "controller restarts while half of a dark home is back": (
        31002,
        "power-cut:pi3,pi4:90:90 uplink-down:pi3:202:150 power-cut:pi1,pi2:247:45",
        "two-homes:unnamed:pi1,pi2,pi3",
    ),
    "node fails again while the controller is down": (
        31067,
        "uplink-down:pi3:103:90 controller-kill::234:60 line-down:pi1,pi2,pi3:257:150 backup-cut:pi3:90:240",
        "home-vps:unnamed:",
    ),
    "alert and recovery both wait for the line": (
        31104,
        "uplink-down:pi3:113:90 line-down:pi1,pi2,pi3:165:240",
        "home:unnamed:",
    ),
    "overlay fails while two agents are stopped": (
        911122,
        "agent-stop:b:90:2 overlay-cut:b,c,d,e:93:150 uplink-down:d:94:150 agent-stop:e:97:90",
    ),
    "controller starts while etcd's majority is out of sight, and one of its agents is stopped": (
        770020,
        f"controller-kill::113:180 agent-stop:pi2:154:240 line-down:{HOME}:265:150",
        "home-vps:named:pi1,pi2,vps",
    ),
    "agent returns without its broker just after its peers went dark": (
        770043,
        "agent-kill:pi2:130:180 overlay-cut:pi3:213:90 mqtt-cut:pi2:284:45 line-down:pi1,pi2:304:45",
        "two-homes:named:",
    ),
    "controller loses its line after a restart, while the other home has no agent": (
        770019,
        "uplink-down:pi4:176:150 agent-kill:pi3:265:60 power-cut:pi1,pi2:288:10 line-down:pi1,pi2:308:150",
        "two-homes:unnamed:",
    ),
    "etcd's majority goes dark after its members have lost each other": (
        770201,
        "overlay-pair:pi3,pi4:100:240 backup-cut:pi4:113:150 power-cut:pi3,pi4:186:10",
        "two-homes:unnamed:pi1,pi3,pi4",
    ),
    "home beside a VPS loses its power": (0, f"power-cut:{HOME}:0:170", "home-vps:named:"),
    "home without a name loses its power": (0, f"power-cut:{HOME}:0:170", "home-vps:unnamed:"),
    "home with etcd's majority loses its line": (0, f"line-down:{HOME}:0:170", "home-vps:named:pi1,pi2,vps"),
    "home with etcd's majority loses its power": (0, f"power-cut:{HOME}:0:170", "home-vps:unnamed:pi1,pi2,vps"),
    "router of etcd's majority reconnects": (0, f"line-down:{HOME}:0:15", "home-vps:named:pi1,pi2,vps"),
    "only home loses its line": (0, f"line-down:{HOME}:0:170", f"home:unnamed:{HOME}"),
    "only home loses its power": (0, f"power-cut:{HOME}:0:170", f"home:named:{HOME}"),
    "controller's home loses its line": (0, "line-down:pi1,pi2:0:240", "two-homes:named:pi1,pi3,pi4"),
    "other home loses its line": (0, "line-down:pi3,pi4:0:170", "two-homes:unnamed:pi1,pi3,pi4"),
    "VPS loses its line": (0, "uplink-down:vps:0:240", "reference:named:pi1,pi3,pi4"),
    "overlay fails everywhere in one home beside a VPS": (0, f"overlay-cut:{HOME},vps:0:170", "home-vps:named:"),
    "controller loses its cable beside one other node": (
        31216,
        "power-shutdown:pi3:100:90 uplink-down:pi1:110:150",
        f"home:unnamed:{HOME}",
    ),
    "Tailscale fails beside a dark home": (
        0,
        "power-cut:pi1,pi2:0:200 overlay-cut:pi3:60:140",
        "reference:named:pi1,pi3,pi4",
    ),
    "controller loses its cable while a node of the other home is down": (
        781131,
        "uplink-down:pi4:291:150 uplink-down:pi1:318:150",
        "two-homes:unnamed:pi1,pi3,pi4",
    ),
    "Tailscale fails again while the controller's machine reboots": (
        781271,
        "etcd-stop:pi2:130:150 overlay-one-way:pi1,pi2:133:90 overlay-one-way:pi3,pi1:173:90 "
        "power-shutdown:pi1:274:90 overlay-cut:pi1:324:90",
        f"home:unnamed:{HOME}",
    ),
    "alert is replaced while the controller has no cable": (
        781131,
        "power-cut:pi3,pi4:94:10 line-down:pi1,pi2:134:150 agent-kill:pi3:135:180 agent-stop:pi4:175:240 "
        "uplink-down:pi4:291:150 uplink-down:pi1:318:150",
        "two-homes:unnamed:pi1,pi3,pi4",
    ),
    "agent dies while its site's incident is still open": (
        781132,
        f"line-down:{HOME}:184:45 power-shutdown:pi2:264:150 agent-kill:pi3:304:180",
        f"home-vps:named:{HOME}",
    ),
    "etcd member is late while an old failure of its link is unseen": (
        781070,
        "backup-cut:pi1:90:150 agent-stop:pi1:134:150 mqtt-cut:pi4:277:10",
        "reference:named:pi1,pi3,pi4",
    ),
    "node shuts down before its site's recurring outage ends": (
        781229,
        f"overlay-cut:{HOME},vps:0:10 line-down:{HOME}:90:45 power-cut:{HOME}:196:90 mqtt-cut:pi1:289:90 "
        "power-shutdown:pi3:353:150",
        "home-vps:named:",
    ),
    "node returns, and its links join later faults": (
        781233,
        "line-down:pi3,pi4:0:10 uplink-down:pi3:90:90 backup-cut:vps:130:90 overlay-cut:pi4:143:90 "
        "power-cut:pi3,pi4:209:45",
        "two-homes-vps:named:",
    ),
    "etcd loses its quorum just as a link's wait ends": (
        781244,
        "uplink-down:pi2:0:10 overlay-pair:vps,pi4:90:10 backup-pair:vps,pi3:93:90 line-down:pi1,pi2:96:150 "
        "agent-kill:pi1:103:60 line-down:pi3:167:45",
        "reference:unnamed:pi1,pi3,pi4",
    ),
    "pair is cut off just after the controller's machine has booted": (
        782179,
        "power-cut:pi1:90:45 agent-stop:pi3:103:230 overlay-cut:pi2:167:160",
        "two-homes:unnamed:",
    ),
    "other home stays dark after the controller's machine has booted": (
        0,
        "power-cut:pi1,pi2:90:45 power-cut:pi3,pi4:100:200",
        "two-homes:unnamed:",
    ),
    "line fails after a boot, when the other home has reported": (
        0,
        "power-cut:pi1,pi2:90:20 line-down:pi1,pi2:150:160",
        "two-homes:named:",
    ),
    "broker fails after a power cut": (0, "power-cut:pi1,pi2:90:20 broker-kill::140:160", "two-homes:unnamed:"),
    "broker fails to start after a cut": (0, "power-cut:pi1,pi2:90:20 broker-kill::100:170", "two-homes:unnamed:"),
    "agent dies just after an old fault of its link has got its own incident": (
        782006,
        "backup-one-way:pi3,vps:90:140 backup-cut:vps:110:45 agent-kill:pi3:150:2 backup-cut:pi2:153:45 "
        "agent-kill:vps:214:20",
        "home-vps:named:pi1,pi2,vps",
    ),
    "home goes dark while the backup of the VPS recovers": (
        782197,
        "overlay-cut:pi1:140:150 backup-cut:vps:226:45 backup-cut:pi1:242:45 power-cut:pi1,pi2,pi3:276:60",
        "home-vps:unnamed:pi1,pi2,vps",
    ),
    "home returns, and has not yet pinged a node whose agent is stopped": (
        782206,
        "line-down:pi1,pi2,pi3:110:150 agent-stop:vps:162:130",
        "home-vps:named:",
    ),
    "home goes dark just after one of its nodes has rebooted": (
        782288,
        "power-cut:pi2:130:45 overlay-cut:pi1,pi2,pi3,vps:150:90 line-down:pi1,pi2,pi3:203:90",
        "home-vps:named:pi1,pi2,vps",
    ),
    "controller without a line test loses its cable beside one other node": (
        782055,
        "power-shutdown:pi3:0:100 uplink-down:pi1:11:90",
        "home:unnamed:",
    ),
    "lone node of another home stays dark after the VPS has rebooted": (
        0,
        "power-shutdown:vps:90:45 line-down:pi4:100:200",
        "reference:unnamed:",
    ),
    "one link is left of a node's blame, and fails again": (
        783167,
        "overlay-cut:pi2:90:150 power-cut:pi1,pi2:100:90 line-down:pi3,pi4:123:240 overlay-cut:pi1,pi2,pi3,pi4:247:90",
        "two-homes:unnamed:pi1,pi2,pi3",
    ),
    "reported fault outlasts a power cut, in a wider incident": (
        783159,
        "overlay-cut:pi1:111:240 etcd-stop:vps:245:240 power-cut:pi1,pi2,pi3:285:10 overlay-cut:pi1,pi2,pi3,vps:335:90",
        "home-vps:named:pi1,pi2,vps",
    ),
    "quorum is out of sight again when a member's incident ends": (
        783162,
        "power-cut:pi1:217:90 uplink-down:pi3:247:90 power-cut:pi1,pi2:341:45",
        "reference:named:pi1,pi2,pi3",
    ),
    "one link of a stopped agent outlasts an outage of the fleet": (
        784245,
        "line-down:pi1,pi2:0:10 power-shutdown:pi1:90:90 backup-cut:pi2:94:240 uplink-down:pi2:154:10 "
        "overlay-cut:pi1,pi2,pi3,pi4,vps:204:240 power-cut:pi1,pi2:207:45 agent-stop:pi3:287:240 "
        "overlay-pair:pi3,vps:348:150",
        "two-homes-vps:unnamed:pi1,pi2,pi3",
    ),
    "dead links move to an incident that waits for late reports": (
        784258,
        "backup-cut:pi2:206:240 overlay-cut:pi1,pi2,pi3,vps:207:150 mqtt-cut:pi2:274:45 power-cut:pi1,pi2,pi3:354:60",
        "home-vps:named:",
    ),
}
# In these storms, an agent is stopped during other faults. Each has found a false statement.
REGRESSIONS = (73, 92, 136, 161, 20270114, 910518, 910921, 911319, 911322)

Mutation = Callable[[SentNotification], SentNotification]


def saying(text: str) -> Mutation:
    return lambda sent: sent if sent.resolves else sent._replace(text=text)


def titled(title: str) -> Mutation:
    return lambda sent: sent._replace(title=title)


def downgraded(sent: SentNotification) -> SentNotification:
    return sent._replace(critical=False)


def replaced(at: float, title: str, text: str = "") -> Mutation:
    return lambda sent: sent._replace(at=at, title=title, text=text, began=None)


def resolved_early(sent: SentNotification) -> SentNotification:
    return sent._replace(at=85.0) if sent.resolves else sent


# Each mutant changes the notifications that leave the engine in one case. The named check must then fail.
MUTANTS: list[tuple[str, str, Mutation]] = [
    ("false-reassurance", "both paths of a pair fail", saying("Impact: No traffic is lost.")),
    ("false-reassurance", "stopped agent loses Tailscale", saying("To do: This is not urgent.")),
    ("false-recovery", "failover", resolved_early),
    ("false-recovery", "clean shutdown", resolved_early),
    ("false-recovery", "lost quorum", resolved_early),
    ("false-critical", "failover", lambda sent: sent._replace(critical=True)),
    ("false-critical", "two agents stop and one returns", lambda sent: sent._replace(critical=True)),
    ("false-interruption", "failover", saying("Impact: Traffic that uses this path is interrupted.")),
    ("understated-outage", "both paths of a pair fail", downgraded),
    ("false-failure", "failover", lambda sent: sent._replace(title=sent.title.replace("overlay", "backup"))),
    ("false-blame", "failover", titled("warning: the overlay of d is down")),
    ("false-blame", "two paths fail while a node is off", titled("critical: the backup path of e is down")),
    ("false-blame", "two paths fail while a node is off", titled("warning: Tailscale on d is down")),
    ("false-blame", "both paths of a pair fail", titled("critical: every path of c is down")),
    ("false-blame", "clean shutdown", titled("critical: d is unreachable")),
    ("false-blame", "controller's home loses its line", replaced(200, "critical: site austin is unreachable")),
    ("false-blame", "other home loses its line", titled("critical: pi2, pi3 and pi4 are unreachable")),
    ("false-quorum-loss", "home with etcd's majority loses its line", replaced(99, "critical: etcd has lost quorum")),
    ("unseen-quorum-loss", "home with etcd's majority loses its power", saying("Impact: etcd accepts no writes.")),
    (
        "false-self-doubt",
        "home beside a VPS loses its power",
        replaced(99, "the controller lost contact with the fleet"),
    ),
    ("false-self-doubt", "VPS loses its line", replaced(99, "critical: the controller lost its MQTT broker")),
    ("unseen-failure", "home beside a VPS loses its power", replaced(99, "the backup between pi1 and pi2 is down")),
    ("unseen-recovery", UNSEEN_REPAIR, replaced(120, "resolved: the overlay between c and d has recovered", OVER)),
    ("unsent-quote", "failover", replaced(200, "resolved: c is back", f"{OVER}\nReported as: c is unreachable.")),
    ("early-start", "failover", lambda sent: sent._replace(began=-40.0)),
    ("early-start", "failover", saying("Open for 3 min.")),
    ("missed-outage", "home beside a VPS loses its power", downgraded),
    ("missed-outage", "controller's home loses its line", downgraded),
    ("missed-outage", "clean shutdown", downgraded),
    ("missed-outage", "both paths of a pair fail", downgraded),
    ("missed-outage", "lost quorum", downgraded),
    ("missed-outage", "clean shutdown", lambda sent: sent._replace(at=sent.at + 95)),
    ("missed-outage", "recurring outage", lambda sent: downgraded(sent) if sent.at > 450 else sent),
    ("noisy-blip", "failover", lambda sent: sent if sent.resolves else sent._replace(at=5.0)),
]


def prepare(seed: int, faults: str, layout: str = FOUR_NODES) -> storms.Storm:
    return storms.prepare(seed, layout, faults, is_fast=layout != FOUR_NODES)


@cache
def check(seed: int, faults: str, layout: str = FOUR_NODES) -> tuple[RunRecord, list[FailedCheck]]:
    return prepare(seed, faults, layout).check()


def play(*case: Any) -> RunRecord:
    return check(*case)[0]


def repeated_updates(record: RunRecord) -> list[SentNotification]:
    """Return the updates that differ from their incident's previous notification only in its age."""
    in_order = sorted(record.notifications, key=lambda sent: sent.incident)
    ageless = [sent._replace(at=0, text=re.sub("Open for .*", "", sent.text)) for sent in in_order]
    return [sent for before, sent in pairwise(ageless) if sent == before and "] update" in sent.title]


def assert_truthful(*case: Any) -> None:
    if failures := check(*case)[1]:
        pytest.fail("\n".join(map(prepare(*case).explain, failures)), pytrace=False)
    assert repeated_updates(play(*case)) == []


@pytest.mark.sampled
@pytest.mark.parametrize("seed", [*sixth(SEEDS), *REGRESSIONS])
def test_notifications_are_true_under_random_faults(seed: int) -> None:
    assert_truthful(seed, "")


@pytest.mark.sampled
@pytest.mark.parametrize("seed", [*sixth(range(24)), 41083])
def test_notifications_are_true_in_random_layouts(seed: int) -> None:
    assert_truthful(seed, "", ANY)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", [77003, 42045])
def test_order_of_verdicts_changes_no_message(seed: int) -> None:
    storm = prepare(seed, "", ANY)
    assert list(map(storm.explain, storm.check(both_orders=True)[1])) == []


def test_end_of_a_partition_excepts_a_link_that_is_down_for_another_reason() -> None:
    faults = "overlay-pair:pi4,vps:202:90 overlay-one-way:pi4,pi3:212:150 power-cut:pi3:275:90"
    record, _ = prepare(1, faults, "reference:named:pi1,pi3,pi4").check()
    first_end = next(each for each in record.notifications if each.resolves)
    assert first_end.title.endswith(f"has {wording.RECOVERED}, except for links with another fault")


@pytest.mark.sampled
@pytest.mark.parametrize("case", CASES)
def test_notifications_are_true(case: str) -> None:
    assert_truthful(*CASES[case])


@pytest.mark.parametrize(
    ("faults", "kinds"),
    [("uplink-down:c:30:40", ["liveness"]), ("etcd-stop:c:0:90 uplink-down:c:50:40", ["liveness", "quorum"])],
)
def test_page_blames_a_node_for_etcd_only_if_the_incidents_do(faults: str, kinds: list[str]) -> None:
    storm, seen = prepare(1, faults), []
    fleet = storms.StormFleet(storm.seed, storm.layout, is_fast=True)

    def look() -> None:
        engine, now = fleet.controller.engine, fleet.controller.process.now
        seen.append([(line.kind, line.incident) for line in find_faults(engine, now)])
        seen.append([(incident.cause.kind, incident.id) for incident in engine.incidents.tracker.open(now)])

    fleet.scheduler.at(fleet.warm_up_s + storm.faults[-1].end - 1, look)
    fleet.play(storm.faults)
    page, incidents = seen
    assert page == incidents
    assert [kind for kind, _ in page] == kinds


def test_successful_failover_reassures_and_is_resolved() -> None:
    """The checks would pass unnoticed if the controller stopped using the phrases that they look for."""
    first, last = play(*CASES["failover"]).notifications
    assert "No traffic is lost" in first.text
    assert "not urgent" in first.text
    assert last.resolves


@pytest.mark.parametrize(
    ("case", "place"),
    [
        ("home beside a VPS loses its power", "tokyo"),
        ("home without a name loses its power", "pi1"),
        ("home with etcd's majority loses its line", "tokyo"),
        ("other home loses its line", "pi3"),
    ],
)
def test_dark_home_is_one_alert_and_one_recovery(case: str, place: str) -> None:
    alert, recovery = play(*CASES[case]).notifications
    assert alert.critical
    assert place in alert.title
    assert "power and internet connection" in alert.text
    assert recovery.resolves


@pytest.mark.parametrize(("check", "case", "mutate"), MUTANTS, ids=[f"{check}: {case}" for check, case, _ in MUTANTS])
def test_mutant_is_caught(check: str, case: str, mutate: Mutation) -> None:
    record = play(*CASES[case])
    mutant = replace(record, notifications=sorted(map(mutate, record.notifications)))
    assert check in {failure.check for failure in set(judge(mutant)) - set(judge(record))}, mutant.timeline()


def test_every_check_has_a_mutant() -> None:
    assert {check for check, _, _ in MUTANTS} == set(CHECKS)


def test_link_that_failed_before_its_agent_stopped_is_notified_once_it_can_be_probed_again() -> None:
    titles = [sent.title for sent in play(0, "overlay-cut:c:0:130 agent-stop:c:15:80").notifications]
    assert "warning: the overlay of c is down" in titles[0]


@pytest.mark.parametrize(
    ("case", "node"),
    [
        ("node returns, and its pair stays cut off by a peer's fault", "b"),
        ("node returns, and its peer shuts down", "e"),
        ("node returns, and a peer's backup fails at once", "c"),
    ],
)
def test_return_of_a_node_is_notified_when_its_outage_continues_in_another_incident(case: str, node: str) -> None:
    alert, *later = play(*CASES[case]).notifications
    assert f"critical: {node} is unreachable" in alert.title
    returns = (f"{sent.title}\n{sent.lines('Recovered')}" for sent in later)
    assert sum(bool(re.search(rf"Recovered: {node}(,|$)|: {node} is back\n", text)) for text in returns) == 1


@pytest.mark.parametrize(
    ("faults", "messages"),
    [
        ("overlay-cut:pi1:0:10 overlay-cut:pi1:60:170 overlay-cut:pi1,pi2,pi3,pi4,vps:160:60", 2),
        ("uplink-down:pi1:0:90 uplink-down:pi1:100:90 uplink-down:pi2:112:78", 3),
    ],
)
def test_fault_that_returns_and_spreads_has_one_recovery(faults: str, messages: int) -> None:
    case = 1, faults, "two-homes-vps:named:pi1,pi2,vps"
    assert_truthful(*case)
    assert [sent.resolves for sent in play(*case).notifications] == [False] * (messages - 1) + [True]


def test_node_that_fails_again_is_not_reported_back_before_its_home() -> None:
    recoveries = [sent.title.rpartition(": ")[2] for sent in play(9116, "", ANY).notifications if sent.resolves]
    assert recoveries == ["the home of pi3 is back", "the home of pi1 is back"]


def test_etcd_member_that_is_shut_down_gets_its_critical_alert_in_time() -> None:
    # No warning comes first, because the shutdown may be a reboot.
    alert, _ = play(*CASES["clean shutdown of an etcd member"]).notifications
    assert alert.critical
    assert alert.at < OUTAGE_S
