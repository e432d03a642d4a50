"""Sample fleet views for the web page's tests: healthy, failing in various ways, and very large."""

from __future__ import annotations

import time
from itertools import combinations

from msgspec.structs import replace

from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.incidents.entries import with_ids
from vagus_controller.models.records import (
    DrillPairView,
    DrillView,
    LastDrill,
    LedgerEntry,
    PauseView,
    PlanView,
    Severity,
    StageView,
    StepView,
)
from vagus_controller.models.views import (
    AgentView,
    CheckView,
    EventEntry,
    FaultView,
    FleetView,
    LinkEnd,
    MemberView,
    NodeView,
    PairView,
    PathSetting,
    PathView,
    PeerSetting,
    QuorumView,
    Steering,
    SummaryView,
    VerdictView,
)
from vagus_controller.views.severity import faults_by_node, rate_failover, rate_node, rate_pair, rate_quorum
from vagus_protocol.messages import (
    Disk,
    DiskIo,
    Etcd,
    Link,
    LinkState,
    Pressure,
    Process,
    Relay,
    Report,
    Service,
    System,
    Tailscale,
    Throttling,
    Verification,
)

# The Unix time at which the sample views were taken. It is used only for display.
AT = time.time()
HOSTILE = "<img src=x onerror=\"document.title='owned'\"><script>document.title='owned'</script>"


def verdict(
    kind: str, subject: str, state: str, severity: Severity, reason: str, *evidence: str, since_s: float = 86_400.0
) -> VerdictView:
    return VerdictView(
        kind=kind,
        subject=subject,
        state=state,
        severity=severity,
        reason=reason,
        evidence=evidence,
        since_s=since_s,
    )


def pi_metrics(load1: float, *, temperature_c: float = 52.4, psi: bool = True, memory_used: float = 0.41) -> System:
    """Return the system metrics of a Raspberry Pi 4 with 4 GiB of memory."""
    total = 3_970_000_000
    return System(
        cores=4,
        load1=load1,
        load5=load1 * 0.8,
        load15=load1 * 0.7,
        uptime_s=1_033_200.0,
        psi_cpu=Pressure(some=min(1.0, load1 / 16)) if psi else None,
        psi_io=Pressure(some=min(1.0, load1 / 60), full=0.0) if psi else None,
        psi_memory=Pressure(some=0.0, full=0.0) if psi else None,
        memory_bytes=total,
        memory_available_bytes=int(total * (1 - memory_used)),
        disks=(Disk(mount="/", used=0.63, free_bytes=11_300_000_000), Disk(mount="/boot", used=0.12, free_bytes=10**8)),
        temperature_c=temperature_c,
        throttling=Throttling(),
        processes=(Process(name="tailscaled", count=1, cpu=0.11, rss_bytes=48_000_000),),
    )


def node(
    name: str,
    site: str,
    system: System | None,
    *,
    load: VerdictView | None = None,
    liveness: VerdictView | None = None,
    report_age_s: float | None = 0.8,
    tailscale: Tailscale | None = None,
    services: tuple[Service, ...] = (),
    drift: tuple[str, ...] = (),
    broker: str = "10.60.0.1:8883",
) -> NodeView:
    return NodeView(
        name=name,
        site=site,
        online=True,
        liveness=liveness or verdict("liveness", name, "fresh", Severity.OK, "reports arrive in time"),
        load=load or verdict("load", name, "calm", Severity.OK, "within its own baseline"),
        version="0.1.0",
        reflex="orphaned",
        addresses=("10.70.0.1", "fd70::1"),
        paths=("overlay", "backup"),
        report_age_s=report_age_s,
        broker=broker,
        reports_lost=0,
        epoch=3,
        generation=12,
        observed={},
        drift=drift,
        temperature_limit_c=80.0 if system is not None and system.temperature_c is not None else None,
        report=Report(
            v=1,
            node=name,
            session="s1",
            seq=4711,
            boot_id="b",
            interval_s=2.0,
            system=system,
            tailscale=tailscale or Tailscale(backend_state="Running"),
            services=services,
        )
        if report_age_s is not None
        else None,
    )


def link(peer: str, path: str, rtt_s: float | None, *, state: LinkState = LinkState.UP, loss: float = 0.0) -> Link:
    down = state is LinkState.DOWN
    return Link(
        peer=peer,
        path=path,
        state=state,
        since_s=41.0 if down else 86_400.0,
        reason="6 probes in a row without an answer" if down else "",
        rtt_s=None if down else rtt_s,
        jitter_s=None if down or rtt_s is None else rtt_s * 0.06,
        loss_10s=1.0 if down else loss,
        loss_60s=0.68 if down else loss / 2,
        proven_s=41.0 if down else 0.2,
        peer_state=state,
        relay=(Relay.IDLE if down else Relay.DIRECT) if path == "overlay" else None,
    )


def path_view(
    a: str,
    b: str,
    path: str,
    rtt_s: float,
    *,
    state: LinkState = LinkState.UP,
    link_verdict: VerdictView | None = None,
    loss: float = 0.0,
    relay: Relay | None = None,
) -> PathView:
    ends = []
    for end, peer in ((a, b), (b, a)):
        end_link = link(peer, path, rtt_s, state=state, loss=loss)
        if relay is not None:
            end_link = Link(**{field: getattr(end_link, field) for field in Link.__struct_fields__} | {"relay": relay})
        ends.append(LinkEnd(node=end, link=end_link))
    down = state is LinkState.DOWN
    return PathView(
        path=path,
        verdict=link_verdict
        or verdict("link", f"{a}--{b}/{path}", "up", Severity.OK, "both ends get their answers in time and in order"),
        ends=(ends[0], ends[1]),
        proven=not down,
        unusable=link_verdict is not None and link_verdict.state in UNUSABLE,
        unproven=f"no answer for 41 s at {a} and {b}" if down else "",
        transport="" if down else "relayed" if relay is Relay.DERP else "direct",
        relayed_by="DERP" if relay is Relay.DERP else "",
    )


def pair(a: str, b: str, overlay_s: float, backup_s: float) -> PairView:
    """Return a healthy pair whose traffic is on the overlay."""
    return PairView(
        name=f"{a}--{b}",
        nodes=(a, b),
        assigned="overlay",
        observed=("overlay", "overlay"),
        status="settled",
        origin="default",
        reason="the overlay is up from both ends",
        since_s=266_400.0,
        paths=(path_view(a, b, "overlay", overlay_s), path_view(a, b, "backup", backup_s)),
        drill=LastDrill(at=AT - 3 * 86_400, ok=True, words="backup: done at both ends", gap_s=0.04),
        summary=SummaryView(state="ok", text="The overlay is up from both ends."),
    )


def moved_pair(a: str, b: str, overlay_s: float, backup_s: float) -> PairView:
    """Return a pair whose overlay is dead and whose traffic is on the backup."""
    dead = verdict(
        "link",
        f"{a}--{b}/overlay",
        "down",
        Severity.CRITICAL,
        "no probe gets through in either direction",
        f"{a}: 6 probes in a row without an answer",
        f"{b}: 6 probes in a row without an answer",
        "Tailscale says online: it speaks of its control connection, not of this path",
        since_s=41.0,
    )
    return PairView(
        name=f"{a}--{b}",
        nodes=(a, b),
        assigned="backup",
        observed=("backup", "backup"),
        status="settled",
        origin="auto",
        reason="the overlay is down from both ends and the backup is proven; home after 60 s of proven overlay",
        since_s=40.6,
        paths=(
            path_view(a, b, "overlay", overlay_s, state=LinkState.DOWN, link_verdict=dead),
            path_view(a, b, "backup", backup_s),
        ),
        summary=SummaryView(
            state="failed-over",
            text="The overlay is down from both ends and the backup is proven; home after 60 s of proven overlay.",
            brief="the overlay is down from both ends and the backup is proven; home after 60 s of proven overlay",
        ),
    )


def relayed_pair(a: str, b: str) -> PairView:
    """Return a pair whose overlay goes through a DERP relay, but still carries its traffic."""
    link_verdict = verdict(
        "link",
        f"{a}--{b}/overlay",
        "relayed",
        Severity.WARNING,
        "Tailscale carries this pair by a DERP relay, eight times slower than direct",
        since_s=720.0,
    )
    on_primary = pair(a, b, 0.212, 0.031)
    relayed = path_view(a, b, "overlay", 0.212, link_verdict=link_verdict, loss=0.012, relay=Relay.DERP)
    fields = {field: getattr(on_primary, field) for field in PairView.__struct_fields__}
    return PairView(
        **fields
        | {
            "status": "waiting",
            "since_s": 720.0,
            "reason": "wants the backup, for the overlay is relayed; site lisbon is paused by ines: router swap",
            "paths": (relayed, on_primary.paths[1]),
            "summary": SummaryView(
                state="blocked",
                text="Wants the backup, for the overlay is relayed; site lisbon is paused by ines: router swap.",
                brief="wants the backup, for the overlay is relayed; site lisbon is paused by ines: router swap",
            ),
        }
    )


def quorum(nodes: tuple[str, ...], *, leader: str) -> QuorumView:
    return QuorumView(
        verdict=verdict("quorum", "fleet", "healthy", Severity.OK, "every member answers a linearizable read"),
        leader=leader,
        term=7,
        voters=len(nodes),
        answering=len(nodes),
        margin=(len(nodes) - 1) // 2,
        members=tuple(
            MemberView(
                node=name,
                etcd=Etcd(
                    answering=True, version="3.4.23", term=7, db_bytes=21_300_000, read_s=0.004 + 0.009 * position
                ),
                age_s=0.6,
            )
            for position, name in enumerate(nodes)
        ),
        leader_changes_1h=0,
    )


def fleet_view(
    summary: str,
    severity: Severity,
    nodes: tuple[NodeView, ...],
    pairs: tuple[PairView, ...],
    *,
    quorum_view: QuorumView,
    pauses: tuple[PauseView, ...] = (),
    faults: tuple[FaultView, ...] = (),
) -> FleetView:
    return FleetView(
        fleet="harbour",
        controller="brain-1",
        version="0.1.0",
        epoch=3,
        mode="auto",
        summary=summary,
        severity=severity,
        observer=verdict(
            "controller",
            "brain-1",
            "connected",
            Severity.OK,
            f"{len(nodes)} of {len(nodes)} nodes report through the broker",
        ),
        broker="127.0.0.1:1883",
        uptime_s=266_500.0,
        at=AT,
        nodes=nodes,
        pairs=pairs,
        quorum=quorum_view,
        pauses=pauses,
        faults=faults,
    )


def rated_pair(pair: PairView) -> PairView:
    """Fill in the pair's severities. A sample has no assessment, so its traffic counts as lost on any dead path."""
    dead = {path.path for path in pair.paths if path.unusable}
    is_stranded = not dead.isdisjoint(pair.observed) or 0 < len(dead) == len(pair.paths)
    lacks_agent = pair.summary.state == "unprotected"
    return rate_pair(replace(pair, cut_off=is_stranded and not lacks_agent))


def rated(fleet: FleetView) -> FleetView:
    """Return the fleet as the API sends it, with the severities and labels that the samples leave out.

    The severities and labels are computed with the controller's own rules. A node's `stale`, `hot`, `low_memory` and
    `full_disk` flags are taken from the sample, because only a running controller can determine these flags.
    """
    faults, blind = faults_by_node(fleet.faults), fleet.observer.state == "blind"

    def rate(node: NodeView) -> NodeView:
        flags = {"high-temperature": node.hot, "low-memory": node.low_memory, "full-disk": node.full_disk}
        problems = [problem for problem, is_set in flags.items() if is_set]
        problems += [node.machine.state] if node.machine is not None else []
        return rate_node(node, faults.get(node.name, ()), problems, silent=node.stale, blind=blind)

    nodes, pairs = tuple(map(rate, fleet.nodes)), tuple(map(rated_pair, fleet.pairs))
    quorum_view = rate_quorum(fleet.quorum, {node.name: node for node in nodes})
    identified = tuple(with_ids(fleet.faults))
    of_links = [fault for fault in identified if fault.kind == "link"]
    pairs = tuple(
        replace(
            pair, fault_ids=pair.fault_ids or tuple(fault.id for fault in of_links if {*fault.nodes} & {*pair.nodes})
        )
        for pair in pairs
    )
    return rate_failover(replace(fleet, nodes=nodes, pairs=pairs, quorum=quorum_view, faults=identified))


def aged(fleet: FleetView, by_s: float) -> FleetView:
    """Return the same fleet `by_s` seconds later, with each pair's `since_s` increased."""
    return replace(fleet, pairs=tuple(replace(pair, since_s=pair.since_s + by_s) for pair in fleet.pairs))


BERLIN, LISBON, OSAKA, VPS = "pi-berlin", "pi-lisbon", "pi-osaka", "vps-fra"


def healthy() -> FleetView:
    """Return a healthy fleet of four nodes and six pairs."""
    nodes = (
        node(BERLIN, "berlin", pi_metrics(0.9)),
        node(LISBON, "lisbon", pi_metrics(0.4, psi=False)),
        node(OSAKA, "osaka", pi_metrics(1.2, temperature_c=58.0)),
        node(VPS, "frankfurt", vps_metrics()),
    )
    pairs = (
        pair(BERLIN, LISBON, 0.046, 0.051),
        pair(BERLIN, OSAKA, 0.231, 0.244),
        pair(BERLIN, VPS, 0.0121, 0.0143),
        pair(LISBON, OSAKA, 0.268, 0.281),
        pair(LISBON, VPS, 0.034, 0.038),
        pair(OSAKA, VPS, 0.222, 0.235),
    )
    return fleet_view(
        "4 nodes answer, 6 pairs are on their overlay, etcd has its quorum.",
        Severity.OK,
        nodes,
        pairs,
        quorum_view=quorum((BERLIN, LISBON, OSAKA), leader=BERLIN),
    )


def vps_metrics() -> System:
    """Return the system metrics of a VPS, which has no temperature sensor or firmware flags."""
    return System(
        cores=2,
        load1=0.11,
        load5=0.09,
        load15=0.05,
        uptime_s=7_776_000.0,
        psi_cpu=Pressure(some=0.004),
        psi_io=Pressure(some=0.001, full=0.0),
        psi_memory=Pressure(some=0.0, full=0.0),
        memory_bytes=2_060_000_000,
        memory_available_bytes=1_400_000_000,
        disks=(Disk(mount="/", used=0.31, free_bytes=26_000_000_000),),
    )


def with_sensors(name: str, **sensors: float) -> FleetView:
    """Return the healthy fleet with the given sensor readings on the node `name`."""
    base = healthy()
    nodes = tuple(
        replace(node, report=replace(node.report, system=replace(node.report.system, sensors=sensors)))
        if node.name == name
        else node
        for node in base.nodes
    )
    return replace(base, nodes=nodes)


def troubled() -> FleetView:
    """Return a fleet with three problems: Osaka's overlay is dead, one pair is relayed, and Osaka has a load spike."""
    base = healthy()
    spike = verdict(
        "load",
        OSAKA,
        "spike",
        Severity.WARNING,
        "6.3 tasks per core for 38 s, and they wait for the disk: mmcblk0 is busy 97 %, tailscaled takes 4 %",
        since_s=38.0,
    )
    hot = pi_metrics(25.1, temperature_c=81.3, memory_used=0.78)
    fields = {field: getattr(hot, field) for field in System.__struct_fields__}
    slowed = System(**fields | {"throttling": Throttling(undervoltage=True, throttled=True)})
    nodes = (
        base.nodes[0],
        base.nodes[1],
        node(OSAKA, "osaka", slowed, load=spike, tailscale=Tailscale(backend_state="Running")),
        base.nodes[3],
    )
    pairs = (
        base.pairs[0],
        moved_pair(BERLIN, OSAKA, 0.231, 0.244),
        base.pairs[2],
        moved_pair(LISBON, OSAKA, 0.268, 0.281),
        relayed_pair(LISBON, VPS),
        moved_pair(OSAKA, VPS, 0.222, 0.235),
    )
    summary = "The overlay of pi-osaka is down; its 3 pairs moved to the backup 41 s ago, and etcd kept its leader."
    cut = FaultView(
        kind="link",
        severity=Severity.WARNING,
        title="The overlay of pi-osaka is down",
        text=summary,
        advice="Not urgent. Check Tailscale on pi-osaka.",
        label="On backup",
        scope="node",
        targets=(OSAKA,),
        nodes=(OSAKA,),
    )
    return fleet_view(
        summary,
        Severity.WARNING,
        nodes,
        pairs,
        quorum_view=quorum((BERLIN, LISBON, OSAKA), leader=BERLIN),
        pauses=(PauseView(id=4, scope="site", target="lisbon", reason="router swap", who="ines", expires_s=2_520.0),),
        faults=(cut,),
    )


def recovering() -> FleetView:
    """Return the troubled fleet after its overlay has begun to answer again, but before it is proven."""

    def answer(pair: PairView) -> PairView:
        overlay = replace(path_view(*pair.nodes, "overlay", 0.2), proven=False, unproven="it has just come up")
        return replace(pair, paths=(overlay, *pair.paths[1:])) if pair.assigned == "backup" else pair

    fleet = troubled()
    return replace(fleet, pairs=tuple(map(answer, fleet.pairs)))


def asleep() -> FleetView:
    """Return the healthy fleet, in which the overlay between Berlin and Osaka was last checked four minutes ago."""

    def sleep(pair: PairView) -> PairView:
        overlay, *others = pair.paths
        idle = {"asleep": True, "every_s": 600.0, "loss_10s": None, "loss_60s": None}
        ends = [
            replace(end, link=replace(end.link, proven_s=age_s, **idle))
            for end, age_s in zip(overlay.ends, (420.0, 240.0), strict=True)
        ]
        return replace(pair, paths=(replace(overlay, ends=tuple(ends)), *others))

    fleet = healthy()
    return replace(fleet, pairs=tuple(sleep(pair) if pair.nodes == (BERLIN, OSAKA) else pair for pair in fleet.pairs))


def broker_lost() -> FleetView:
    """Return the healthy fleet as shown by a controller that lost its broker 40 s ago."""
    observer = verdict(
        "controller", "brain-1", "blind", Severity.CRITICAL, "no broker session for 40 s: connection lost", since_s=40.0
    )
    summary = f"This controller is in doubt about itself: {observer.reason}"
    return replace(healthy(), summary=summary, severity=Severity.CRITICAL, observer=observer, broker="")


def standby() -> FleetView:
    """Return the `troubled` fleet as shown by a standby controller."""
    return replace(troubled(), controller="brain-2", epoch=0, leads=False, standing="brain-1 is the leader in epoch 3")


def empty() -> FleetView:
    """Return the view of a controller to which no node has reported yet."""
    no_quorum = QuorumView(
        verdict=verdict("quorum", "fleet", "none", Severity.UNKNOWN, "no node runs etcd"),
        leader="",
        term=None,
        voters=0,
        answering=0,
        margin=None,
        members=(),
        leader_changes_1h=0,
    )
    return fleet_view("No node has reported yet", Severity.UNKNOWN, (), (), quorum_view=no_quorum)


def quorum_at_risk() -> FleetView:
    """Return a fleet whose quorum is at risk: Osaka's etcd member is down, and Lisbon's disk is busy."""
    base = healthy()
    members = tuple(
        replace(member, etcd=Etcd(answering=False, reason="connection refused")) if member.node == OSAKA else member
        for member in base.quorum.members
    )
    reason = "2 of 3 members read: one more failure loses quorum"
    quorum_view = replace(
        base.quorum,
        verdict=verdict("quorum", "fleet", "at-risk", Severity.WARNING, reason, f"{OSAKA}: connection refused"),
        answering=2,
        margin=0,
        members=members,
    )
    slow = replace(pi_metrics(0.4, psi=False), disk_io=(DiskIo(device="mmcblk0", busy=0.97),))
    lisbon = node(LISBON, "lisbon", slow)
    assert lisbon.report is not None
    lisbon = replace(lisbon, report=replace(lisbon.report, seq=lisbon.report.seq + 1))
    nodes = tuple(lisbon if entry.name == LISBON else entry for entry in base.nodes)
    return replace(base, summary="etcd quorum is at risk", severity=Severity.WARNING, nodes=nodes, quorum=quorum_view)


def recommended() -> FleetView:
    """Return a fleet with one move that waits for an operator's approval."""
    base = healthy()
    pending = replace(
        relayed_pair(LISBON, VPS),
        status="recommended",
        reason="overlay is relayed; backup is proven and 7 times faster",
    )
    pairs = tuple(pending if entry.name == pending.name else entry for entry in base.pairs)
    return replace(base, summary="One move is recommended", severity=Severity.WARNING, mode="recommend", pairs=pairs)


def stuck() -> FleetView:
    """Return a fleet in which both paths of one pair are dead."""
    base = healthy()
    gone = moved_pair(BERLIN, OSAKA, 0.231, 0.244)
    backup = path_view(
        BERLIN,
        OSAKA,
        "backup",
        0.244,
        state=LinkState.DOWN,
        link_verdict=verdict("link", f"{BERLIN}--{OSAKA}/backup", "down", Severity.CRITICAL, "no answer", since_s=41.0),
    )
    lost = replace(
        gone,
        assigned="overlay",
        observed=("overlay", "overlay"),
        status="waiting",
        origin="default",
        reason="the overlay is down and the backup is not proven: no answer for 41 s",
        paths=(gone.paths[0], backup),
    )
    pairs = tuple(lost if pair.name == lost.name else pair for pair in base.pairs)
    return replace(base, summary="pi-berlin ↔ pi-osaka cannot move", severity=Severity.CRITICAL, pairs=pairs)


def ring(count: int = 1000, sites: int = 50) -> FleetView:
    """Return a ring of `count` nodes in `sites` sites, each linked to two neighbours on either side."""
    names = [f"node-{number:04}" for number in range(count)]
    ends = sorted({(min(a, b), max(a, b)) for a in range(count) for b in ((a + 1) % count, (a + 2) % count)})
    return fleet_view(
        f"All is well: {count} nodes, {len(ends)} pairs",
        Severity.OK,
        tuple(node(name, f"site-{number % sites:02}", pi_metrics(0.5)) for number, name in enumerate(names)),
        tuple(pair(names[a], names[b], 0.031, 0.036) for a, b in ends),
        quorum_view=quorum(tuple(names[:5]), leader=names[0]),
    )


def one_site(count: int = 100) -> FleetView:
    """Return a full mesh of `count` nodes that have no site."""
    fleet = large(count, 1, dead=1)
    return replace(fleet, nodes=tuple(replace(node, site="") for node in fleet.nodes))


def site_per_node(count: int = 100) -> FleetView:
    """Return a full mesh of `count` nodes, each at its own site."""
    fleet = large(count, 1, dead=1)
    return replace(fleet, nodes=tuple(replace(node, site=f"home of {node.name}") for node in fleet.nodes))


def large(count: int = 100, sites: int = 6, *, dead: int = 3) -> FleetView:
    """Return a full mesh of `count` nodes in `sites` sites, with the overlay of the last `dead` nodes down."""
    cities = ("austin", "berlin", "lisbon", "osaka", "quito", "tallinn", "zagreb")[:sites]
    names = [f"{cities[number % sites]}-{number // sites:02}" for number in range(count)]
    lost = set(names[-dead:]) if dead else set()
    return fleet_view(
        f"The overlay of {dead} nodes is down; their pairs moved to the backup.",
        Severity.WARNING,
        tuple(node(name, name.partition("-")[0], pi_metrics(0.5)) for name in names),
        tuple((moved_pair if lost & {a, b} else pair)(a, b, 0.031, 0.036) for a, b in combinations(sorted(names), 2)),
        quorum_view=quorum(tuple(names[:5]), leader=names[0]),
    )


def backup_dead() -> FleetView:
    """Return a fleet in which Osaka's backup is dead, while its traffic stays on the primary path."""
    base = healthy()

    def kill_backup(entry: PairView) -> PairView:
        if OSAKA not in entry.nodes:
            return entry
        link_verdict = verdict("link", f"{entry.name}/backup", "down", Severity.CRITICAL, "no answer", since_s=41.0)
        return replace(
            entry,
            paths=(
                entry.paths[0],
                path_view(*entry.nodes, "backup", 0.2, state=LinkState.DOWN, link_verdict=link_verdict),
            ),
        )

    return replace(base, severity=Severity.WARNING, pairs=tuple(map(kill_backup, base.pairs)))


def silent_node() -> FleetView:
    """Return a fleet in which the VPS is down and unreachable from all its peers."""
    base = healthy()
    gone = verdict("liveness", VPS, "node down", Severity.CRITICAL, "silent, and no peer reaches it on any path")
    nodes = tuple(replace(node, liveness=gone) if node.name == VPS else node for node in base.nodes)

    def cut(node: PairView) -> PairView:
        if VPS not in node.nodes:
            return node
        link_verdict = verdict("link", node.name, "down", Severity.CRITICAL, "no answer", since_s=41.0)
        paths = [
            path_view(*node.nodes, name, 0.2, state=LinkState.DOWN, link_verdict=link_verdict)
            for name in ("overlay", "backup")
        ]
        return replace(node, paths=tuple(paths))

    return replace(base, severity=Severity.CRITICAL, nodes=nodes, pairs=tuple(map(cut, base.pairs)))


def degraded() -> FleetView:
    """Return a fleet in which one overlay link loses packets, but still carries traffic."""
    base = healthy()
    link_verdict = verdict(
        "link", "x", "degraded", Severity.WARNING, "loses 12 % of packets towards pi-lisbon", since_s=41.0
    )
    lossy = path_view(BERLIN, LISBON, "overlay", 0.046, link_verdict=link_verdict, loss=0.12)
    pairs = tuple(
        replace(pair, paths=(lossy, pair.paths[1])) if pair.nodes == (BERLIN, LISBON) else pair for pair in base.pairs
    )
    return replace(base, severity=Severity.WARNING, pairs=pairs)


def hostile() -> FleetView:
    """Return a fleet whose names and reasons contain HTML, to test that the page escapes them."""
    a, b = HOSTILE, "constructor"
    bad = verdict("link", HOSTILE, "constructor", Severity.WARNING, HOSTILE, HOSTILE)
    base = pair(a, b, 0.01, 0.02)
    fields = {field: getattr(base, field) for field in PairView.__struct_fields__}
    odd = PairView(
        **fields
        | {
            "reason": HOSTILE,
            "status": "toString",
            "summary": SummaryView(state="unknown", text=HOSTILE, brief=HOSTILE),
            "paths": (path_view(a, b, "overlay", 0.01, link_verdict=bad), base.paths[1]),
        }
    )
    return fleet_view(
        HOSTILE,
        Severity.WARNING,
        (
            node(HOSTILE, HOSTILE, None, load=verdict("load", HOSTILE, HOSTILE, Severity.WARNING, HOSTILE)),
            node(b, HOSTILE, None, report_age_s=None, drift=(HOSTILE,)),
        ),
        (odd,),
        quorum_view=quorum((HOSTILE,), leader=HOSTILE),
        pauses=(PauseView(id=1, scope="node", target=HOSTILE, reason=HOSTILE, who=HOSTILE, expires_s=60.0),),
        faults=(
            FaultView(
                kind="link",
                severity=Severity.WARNING,
                title=HOSTILE,
                text=HOSTILE,
                advice=HOSTILE,
                label=HOSTILE,
                scope="node",
                targets=(HOSTILE,),
                nodes=(HOSTILE,),
            ),
        )
        * 2,
    )


def event(
    number: int, subject: str, text: str, severity: Severity, *, source: str = "", kind: str = "link"
) -> EventEntry:
    return EventEntry(
        id=number,
        at=AT - 100.0 + number,
        source=source or "brain-1",
        kind=kind,
        subject=subject,
        text=text,
        severity=severity,
    )


def events() -> list[EventEntry]:
    """Return sample events, newest first."""
    return [
        event(9, OSAKA, "load spike: 6.3 tasks per core, and they wait for the disk", Severity.WARNING, kind="load"),
        event(8, f"{OSAKA}--{VPS}", "traffic is on the backup at both ends, 0.31 s after the cut", Severity.INFO),
        event(7, f"{LISBON}--{OSAKA}", "traffic is on the backup at both ends, 0.34 s after the cut", Severity.INFO),
        event(6, f"{BERLIN}--{OSAKA}", "traffic is on the backup at both ends, 0.29 s after the cut", Severity.INFO),
        event(5, f"{LISBON}--{OSAKA}/overlay", "down: no probe gets through in either direction", Severity.CRITICAL),
        event(
            4, OSAKA, "overlay to pi-berlin is suspect, then down after a burst of 5", Severity.WARNING, source=OSAKA
        ),
        event(3, f"{LISBON}--{VPS}/overlay", "relayed: Tailscale goes by a DERP relay", Severity.WARNING),
        event(2, LISBON, "agent started, version 0.1.0", Severity.OK, source=LISBON, kind="agent"),
        event(1, "fleet", "etcd has its quorum: pi-berlin leads in term 7", Severity.OK, kind="quorum"),
    ]


def ledger_entry(
    number: int, action: str, subject: str, reason: str, outcome: str, *, who: str = "brain-1"
) -> LedgerEntry:
    return LedgerEntry(
        id=number,
        at=AT - 100.0 + number,
        who=who,
        action=action,
        subject=subject,
        reason=reason,
        evidence=("both ends: 6 probes in a row without an answer", "backup: newest answer 0.2 s old at both ends"),
        outcome=outcome,
    )


def checks(pair: str) -> tuple[CheckView, ...]:
    """Return a sample explanation, as `vagusctl why` lists it, of why a pair is on its backup."""
    return (
        CheckView(what="assigned", result="info", text=f"backup (auto, for 40 s): {pair} lost its overlay"),
        CheckView(what="overlay proven", result="block", text="a sees overlay down"),
        CheckView(what="backup proven", result="pass", text="from both ends"),
    )


def plan(path: str, canary: str, other: str) -> PlanView:
    """Return a sample plan that moves two pairs in two stages. The first pair is still testing its new path."""
    steps = [StepView(pair=canary, was="overlay", path=path, state="on trial", reason="")]
    rest = [StepView(pair=other, was="overlay", path=path, state="waits", reason="")]
    return PlanView(
        id=7,
        who="ines@desk",
        what=f"switchover of 2 pairs to {path}",
        reason="a new router",
        state="under way",
        stages=(StageView(steps=tuple(steps)), StageView(steps=tuple(rest))),
        checks=("the new path is proven from both ends: 2 of 2 pairs",),
        skipped=("a third pair is assigned to it already",),
        age_s=2.0,
    )


def drill(name: str) -> DrillView:
    """Return a sample drill (a failover rehearsal) of one pair that finished successfully."""
    pair_result = DrillPairView(
        pair=name, path="backup", state="ok", reason="backup: done at both ends", gap_s=0.04, gap_back_s=0.0
    )
    return DrillView(
        id=3,
        who="ines@desk",
        what=name,
        reason="before the holidays",
        state="done",
        outcome="",
        at=AT - 86_400,
        age_s=86_400.0,
        pairs=(pair_result,),
    )


def ledger() -> list[LedgerEntry]:
    """Return sample entries of the ledger (the log of decisions and commands), newest first."""
    down = "the overlay is down from both ends and the backup is proven"
    return [
        ledger_entry(6, "failover", f"{OSAKA}--{VPS}", down, "both ends applied generation 12"),
        ledger_entry(5, "failover", f"{LISBON}--{OSAKA}", down, "both ends applied generation 12"),
        ledger_entry(4, "failover", f"{BERLIN}--{OSAKA}", down, "both ends applied generation 12"),
        ledger_entry(3, "hold", f"{LISBON}--{VPS}", "relayed, but it still answers in time", "not moved"),
        ledger_entry(2, "pause", "site lisbon", "router swap", "until 42 min from now", who="ines"),
    ]


def agent(fleet: FleetView, name: str) -> AgentView:
    """Return sample agent settings for the node `name`. Raises KeyError if the fleet has no such node."""
    node = {entry.name: entry for entry in fleet.nodes}[name]
    peers = sorted(peer for pair in fleet.pairs if name in pair.nodes for peer in pair.nodes if peer != name)
    return AgentView(
        node=name,
        boot_id="3f1c9a52-7a7e-4c0e-9d53-1f8e1c2d7b60",
        version=node.version,
        reflex=node.reflex,
        model="" if name == VPS else "Raspberry Pi 4 Model B Rev 1.4",
        os="Debian GNU/Linux 12 (bookworm)",
        kernel="6.6.51+rpt-rpi-v8",
        automatic=True,
        etcd_member=any(member.node == name for member in fleet.quorum.members),
        paths=(
            PathSetting(name="overlay", metered=False, idle_interval_s=0.25),
            PathSetting(name="backup", metered=name == LISBON, idle_interval_s=2.0 if name == LISBON else 0.25),
        ),
        peers=tuple(
            PeerSetting(
                name=peer,
                addresses=(f"10.70.0.{number}", f"fd70::{number}"),
                prefixes=("192.168.40.0/24",) if peer == OSAKA else (),
                paths=("overlay", "backup"),
            )
            for number, peer in enumerate(peers, start=2)
        ),
        steering=Steering(
            state="applied",
            reason="",
            reflex={},
            trials={
                peer: Verification(path="backup", epoch=3, generation=12, state="verified")
                for peer in peers
                if name == OSAKA
            },
        ),
    )
