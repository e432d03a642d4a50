"""Tests the content of the `vagusctl watch` screen at fixed sizes, and that it always fits the terminal."""

from __future__ import annotations

import io

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from rich.console import Console

from browser import incident_samples, samples
from browser.samples import BERLIN, LISBON, OSAKA
from support.seed_share import examples
from vagus_controller.ctl.node_columns import print_nodes
from vagus_controller.ctl.screen import allocate_lines, draw
from vagus_controller.ctl.symbols import ASCII_SYMBOLS, UNICODE_SYMBOLS, Symbols
from vagus_controller.ctl.watch_state import WatchState, apply_message
from vagus_controller.models.records import IncidentBrief, Severity
from vagus_controller.models.views import FleetView
from vagus_controller.views.timeline import build_timeline

AT = samples.AT


def brief(number: int = 12) -> IncidentBrief:
    incident = incident_samples.osaka_overlay_incident(number)
    return IncidentBrief(
        id=incident.id,
        title=incident.title,
        severity=incident.severity,
        at=incident.at,
        age_s=41.0,
        cause=incident.cause,
        did=incident.did,
        troubles=4,
        acknowledged_by="ines",
    )


def bad_hour() -> FleetView:
    return replace(samples.troubled(), incidents=(brief(),))


def watch_state(fleet: FleetView) -> WatchState:
    """Return the state of `vagusctl watch` after it received `fleet` at the time 100 s."""
    timeline = tuple(build_timeline(samples.events(), samples.ledger()))
    return apply_message(WatchState(timeline=timeline), samples.rated(fleet), 100.0)


def render_screen(
    state: WatchState,
    width: int = 80,
    height: int = 24,
    *,
    now: float = 100.0,
    symbols: Symbols = UNICODE_SYMBOLS,
    colour: bool = False,
    environment: dict[str, str] | None = None,
) -> str:
    """Return the screen as rendered on a terminal of the given size."""
    console = Console(
        file=io.StringIO(),
        width=width,
        height=height,
        force_terminal=colour,
        color_system="standard" if colour else None,
        _environ=environment or {},
    )
    console.print(draw(state, width, height, now, AT, symbols), end="")
    output = console.file
    assert isinstance(output, io.StringIO)
    return output.getvalue()


def line_containing(text: str, screen: str) -> str:
    [line] = [line for line in screen.splitlines() if text in line]
    return line


SIZES = [(80, 24), (100, 30), (160, 50), (240, 80)]


@pytest.mark.parametrize(("width", "height"), SIZES)
def test_fleet_with_many_problems_is_shown_completely_at_every_screen_size(width: int, height: int) -> None:
    screen = render_screen(watch_state(bad_hour()), width, height)
    unwrapped = " ".join(screen.split())
    assert f"! WARNING {bad_hour().summary}" in unwrapped
    assert "✗ #12 overlay of pi-osaka is dead, 41 s; moved 3 pairs to backup; ines is on it" in screen
    assert "PAUSED site lisbon, 42 min left (ines: router swap)" in unwrapped
    assert "QUORUM ✓ healthy; 3/3 answer, 1 may fail; pi-berlin leads, term 7; 0 changes/h" in screen
    assert all(pair.name in screen for pair in bad_hour().pairs)
    assert all(f"\n{node.name} " in screen for node in bad_hour().nodes)
    assert "Load spike: 6.3 tasks per core" in screen
    # Even the smallest screen has room for the newest entries.
    assert "pi-osaka ↔ 3 peers: Failover: the overlay is down from both ends" in screen


def test_link_row_shows_the_path_in_use_and_whether_the_backup_works() -> None:
    screen = render_screen(watch_state(bad_hour()))
    moved = line_containing(f"{BERLIN}--{OSAKA} ", screen)
    assert "○ ! down 100 %" in moved
    assert "▶ ✓ direct 244 ms" in moved
    assert "! on backup 41 s" in moved
    on_primary = line_containing(f"{BERLIN}--{LISBON} ", screen)
    assert " ".join(on_primary.split()) == f"{BERLIN}--{LISBON} ▶ ✓ direct 46 ms ● ✓ direct 51 ms on overlay"
    relayed = line_containing("pi-lisbon--vps-fra ", screen)
    assert "212 ms 1 %" in relayed
    assert "! waits 12 min" in relayed


def test_header_shows_when_the_controller_is_on_standby() -> None:
    assert "controller brain-1, mode auto" in render_screen(watch_state(bad_hour()))
    assert "controller brain-2, on standby: brain-1 is the leader" in render_screen(watch_state(samples.standby()), 120)


def test_worst_links_and_nodes_are_listed_first() -> None:
    screen = render_screen(watch_state(bad_hour()))
    positions = [
        screen.index(f"\n{name} ") for name in (f"{BERLIN}--{OSAKA}", "pi-lisbon--vps-fra", f"{BERLIN}--{LISBON}")
    ]
    assert positions == sorted(positions)
    assert screen.index(f"\n{OSAKA} ") < screen.index(f"\n{BERLIN} ")


def test_link_row_marks_both_paths_when_the_two_ends_use_different_paths() -> None:
    healthy = samples.healthy()
    split_pair = replace(healthy.pairs[0], observed=("overlay", "backup"))
    screen = render_screen(watch_state(replace(healthy, pairs=(split_pair, *healthy.pairs[1:]))))
    assert "▷ ✓ direct 46 ms" in line_containing(f"{BERLIN}--{LISBON} ", screen)
    assert "▷ ✓ direct 51 ms" in line_containing(f"{BERLIN}--{LISBON} ", screen)


def test_node_row_shows_load_pressure_temperature_and_throttling() -> None:
    screen = render_screen(watch_state(bad_hour()), 160, 50)
    row = line_containing("100%/42%/0%", screen)
    for expected in (OSAKA, "! on backup", "6.28", "100%/42%/0%", "81 °C", "78 %", "under-voltage; throttled"):
        assert expected in row


@pytest.mark.parametrize(("celsius", "state", "is_marked"), [(82.0, None, False), (71.0, "high-temperature", True)])
def test_temperature_is_marked_only_above_the_nodes_own_threshold(celsius, state, is_marked):
    fleet = samples.healthy()
    node = fleet.nodes[0]
    machine = samples.verdict("machine", node.name, state, Severity.WARNING, "too hot") if state else None
    report = replace(node.report, system=replace(node.report.system, temperature_c=celsius))
    screen = render_screen(watch_state(replace(fleet, nodes=(replace(node, report=report, machine=machine),))), 160, 50)
    assert f"{celsius:.0f} °C" in screen
    assert ("°C!" in screen) is is_marked


def test_dead_path_is_critical_only_while_traffic_uses_it():
    fleet = bad_hour()
    moved = next(pair for pair in fleet.pairs if pair.assigned == "backup")
    for observed, symbol in ((("backup", "backup"), "!"), (("overlay", "backup"), "✗")):
        screen = render_screen(watch_state(replace(fleet, pairs=(replace(moved, observed=observed),))))
        assert f"{symbol} down 100 %" in screen


def test_metrics_of_a_dead_node_are_not_shown():
    def figures(fleet):
        node = next(item for item in samples.rated(fleet).nodes if item.name == samples.VPS)
        console = Console(file=io.StringIO(), width=160)
        print_nodes(console, [node])
        watched = render_screen(watch_state(replace(fleet, nodes=(node,))), 160, 50)
        system = node.report.system
        return f"{system.load1:.1f}/" in console.file.getvalue(), f" {system.load1 / system.cores:.2f} " in watched

    assert figures(samples.healthy()) == (True, True)
    assert figures(samples.silent_node()) == (False, False)


def test_warning_about_quorum_names_the_failed_member_and_the_slow_disk() -> None:
    screen = render_screen(watch_state(samples.quorum_at_risk()))
    assert "QUORUM ! at risk; 2/3 answer, one more failure loses quorum" in screen
    assert "✗ pi-osaka: connection refused" in screen
    assert "slow disk? pi-lisbon: mmcblk0 is 97 %" in screen


def test_quorum_lines_show_the_ratings_that_the_controller_sent() -> None:
    fleet = samples.rated(samples.healthy())
    first, *others = fleet.quorum.members
    members = (replace(first, severity=Severity.WARNING, slow_read=True), *others)
    quorum = replace(fleet.quorum, severity=Severity.CRITICAL, members=members)
    screen = render_screen(apply_message(WatchState(), replace(fleet, quorum=quorum), 100.0))
    assert "QUORUM ✗ healthy" in screen
    assert f"! {BERLIN}: leader" in screen
    assert f"a read through {BERLIN}" in screen


def test_last_report_of_an_etcd_member_is_hidden_while_its_node_is_down() -> None:
    fleet = samples.healthy()
    down = samples.verdict("liveness", BERLIN, "node down", Severity.CRITICAL, "no report")
    fleet = replace(fleet, nodes=(replace(fleet.nodes[0], liveness=down), *fleet.nodes[1:]))
    assert f"✗ {BERLIN}: its node is down" in render_screen(watch_state(fleet))


def test_displayed_ages_keep_counting_between_updates() -> None:
    state = apply_message(watch_state(bad_hour()), None, 157.0)
    screen = render_screen(state, now=159.0)
    assert "✓ live" in screen
    assert "is dead, 100 s;" in screen
    assert "on backup 100 s" in screen
    assert "41 min left" in screen


def test_screen_shows_how_old_its_data_is_when_the_controller_stops_answering() -> None:
    state = watch_state(samples.healthy())
    assert "✓ live" in render_screen(state, now=105.0)
    silent = render_screen(state, now=112.0)
    assert "! no data from the controller for 12 s" in silent
    assert "live" not in silent.splitlines()[0]
    lost = render_screen(replace(state, connection_error="the controller at http://x cannot be reached"), now=112.0)
    assert "✗ not connected, trying again; data is 12 s old" in lost
    assert "the controller at http://x cannot be reached" in lost
    assert samples.healthy().summary in lost


def test_screen_without_data_shows_waiting_message_or_error() -> None:
    assert "waiting for the controller's first data" in render_screen(WatchState())
    assert "nowhere" in render_screen(WatchState(connection_error="nowhere"))


@pytest.mark.slow
@pytest.mark.parametrize(("width", "height"), [(80, 24), (160, 50)])
def test_screen_states_how_many_rows_of_a_large_fleet_do_not_fit(width: int, height: int) -> None:
    fleet = samples.large()
    screen = render_screen(watch_state(fleet), width, height)
    lost = sum(pair.assigned == "backup" for pair in fleet.pairs)
    listed = sum("--" in line and "on backup" in line for line in screen.splitlines())
    assert f"LINKS 4950, {lost} unhealthy" in screen
    assert listed >= 4
    assert f"and {4950 - listed} more, {lost - listed} of them unhealthy" in screen
    [nodes_rest] = [line for line in screen.splitlines() if line.endswith("all healthy")]
    nodes = sum("✓ online" in line for line in screen.splitlines())
    assert nodes_rest == f"and {100 - nodes} more, all healthy"


@pytest.mark.slow
def test_site_matrix_counts_impaired_links_between_sites() -> None:
    fleet = samples.large()
    site_of = {node.name: node.site for node in fleet.nodes}
    lost = [pair for pair in fleet.pairs if pair.assigned == "backup"]
    between = sum({site_of[node] for node in pair.nodes} == {"berlin", "osaka"} for pair in lost)
    lines = render_screen(watch_state(fleet), 160, 50).splitlines()
    head = next(number for number, line in enumerate(lines) if line.startswith("by site"))
    column = lines[head].index("berlin")
    osaka = next(line for line in lines[head:] if line.startswith("osaka "))
    assert osaka[column:].startswith(f"! {between} ")
    assert f"! berlin and osaka: {between} of 289 links impaired or moved" in render_screen(watch_state(fleet), 80, 24)


def test_narrow_screen_states_how_many_path_columns_it_omits() -> None:
    assert "overlay +1" in render_screen(watch_state(bad_hour()), 50, 24)


def test_watch_screen_is_readable_without_colour() -> None:
    state = watch_state(bad_hour())
    plain, coloured = render_screen(state), render_screen(state, colour=True)
    assert "\x1b[31" in coloured or "\x1b[1;31" in coloured
    without = render_screen(state, colour=True, environment={"NO_COLOR": "1"})
    assert not any(f"{code}m" in without for code in ("[31", ";31", "[32", "[33", ";33", "[34"))
    for text in ("! down", "✓ direct", "! waits", "! WARNING", "! on backup"):
        assert text in plain


def test_plain_mode_uses_ascii_status_symbols() -> None:
    screen = render_screen(watch_state(bad_hour()), symbols=ASCII_SYMBOLS)
    assert "- ! down 100 %" in screen
    assert "T + direct 244 ms" in screen
    assert "s + direct 51 ms" in screen


def test_watch_screen_neutralises_escape_sequences_and_markup() -> None:
    hostile = "\x1b]0;owned\x07[bold]\x9b31m\u202e"
    view = bad_hour()
    tainted = replace(
        view,
        summary=hostile,
        nodes=tuple(replace(item, drift=(hostile,)) for item in view.nodes),
        pairs=tuple(replace(item, reason=hostile) for item in view.pairs),
        quorum=replace(view.quorum, leader=hostile),
        incidents=(replace(brief(), title=hostile),),
    )
    screen = render_screen(watch_state(tainted), 200, 60)
    assert "[bold]" in screen
    assert not set("\x1b\x07\x9b\u202e") & set(screen)


STATES = [
    watch_state(fleet)
    for fleet in (
        *(
            samples.healthy(),
            bad_hour(),
            samples.broker_lost(),
            samples.stuck(),
            samples.quorum_at_risk(),
            samples.hostile(),
        ),
        *(samples.recommended(), samples.large(30), replace(samples.healthy(), nodes=(), pairs=())),
        replace(bad_hour(), incidents=tuple(map(brief, range(40))), pauses=samples.troubled().pauses * 40),
    )
]


@settings(max_examples=examples(150))
@given(
    st.sampled_from(STATES),
    st.integers(1, 250),
    st.integers(1, 90),
    st.floats(0, 1e6),
    st.sampled_from(["", "the connection is lost, " * 20]),
)
def test_watch_screen_fits_any_terminal_size(
    state: WatchState, width: int, height: int, elapsed_s: float, trouble: str
) -> None:
    drawn = draw(replace(state, connection_error=trouble), width, height, 100.0 + elapsed_s, AT, UNICODE_SYMBOLS)
    lines = drawn.split("\n", allow_blank=True)
    assert len(lines) <= height
    assert max(line.cell_len for line in lines) <= width


@given(st.integers(0, 100), st.lists(st.tuples(st.integers(0, 60), st.integers(1, 3)), max_size=4))
def test_screen_sections_share_the_rows_and_none_gets_more_than_it_needs(
    available: int, wanted: list[tuple[int, int]]
) -> None:
    wants, steps = [want for want, _ in wanted], [step for _, step in wanted]
    allocated = allocate_lines(available, wants, steps)
    assert sum(allocated) == min(available, sum(wants))
    assert all(rows <= want for rows, want in zip(allocated, wants, strict=True))


def test_small_section_leaves_its_spare_rows_to_the_others() -> None:
    assert allocate_lines(14, [6, 4, 100], [2, 1, 1]) == [6, 4, 4]
    assert allocate_lines(16, [4950, 100, 100], [2, 1, 1]) == [8, 4, 4]


def test_each_severity_has_a_distinct_symbol() -> None:
    for symbols in (UNICODE_SYMBOLS, ASCII_SYMBOLS):
        assert len({symbols.severity[severity] for severity in Severity}) == len(Severity)
