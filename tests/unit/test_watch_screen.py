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
from share import examples
from vagus_controller.ctl import tables
from vagus_controller.ctl.screen import draw, share
from vagus_controller.ctl.symbols import PLAIN, SIGNS, Signs
from vagus_controller.ctl.watch_state import Picture, heard, with_entries
from vagus_controller.models.records import IncidentBrief, Severity
from vagus_controller.models.views import FleetView

AT = samples.AT


def brief(number: int = 12) -> IncidentBrief:
    whole = incident_samples.overlay_of_osaka(number)
    return IncidentBrief(
        id=whole.id,
        title=whole.title,
        severity=whole.severity,
        at=whole.at,
        age_s=41.0,
        cause=whole.cause,
        did=whole.did,
        troubles=4,
        acknowledged_by="ines",
    )


def bad_hour() -> FleetView:
    return replace(samples.bad_hour(), incidents=(brief(),))


def picture(fleet: FleetView) -> Picture:
    """Return the watch state for `fleet`, received at time 100 s."""
    return with_entries(heard(Picture(), fleet, 100.0), [*samples.events(), *samples.ledger()])


def shown(
    seen: Picture,
    width: int = 80,
    height: int = 24,
    *,
    now: float = 100.0,
    signs: Signs = SIGNS,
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
    console.print(draw(seen, width, height, now, AT, signs), end="")
    output = console.file
    assert isinstance(output, io.StringIO)
    return output.getvalue()


def line_of(words: str, screen: str) -> str:
    [line] = [line for line in screen.splitlines() if words in line]
    return line


SIZES = [(80, 24), (100, 30), (160, 50), (240, 80)]


@pytest.mark.parametrize(("width", "height"), SIZES)
def test_troubled_fleet_is_shown_completely_at_every_screen_size(width: int, height: int) -> None:
    screen = shown(picture(bad_hour()), width, height)
    flowing = " ".join(screen.split())
    assert f"! WARNING {bad_hour().summary}" in flowing
    assert "✗ #12 overlay of pi-osaka is dead, 41 s; moved 3 pairs to backup; ines is on it" in screen
    assert "PAUSED site lisbon, 42 min left (ines: router swap)" in flowing
    assert "QUORUM ✓ healthy; 3/3 answer, 1 may fail; pi-berlin leads, term 7; 0 changes/h" in screen
    assert all(pair.name in screen for pair in bad_hour().pairs)
    assert all(f"\n{node.name} " in screen for node in bad_hour().nodes)
    assert "load spike: 6.3 tasks per core" in screen
    # The five newest entries fit even on the smallest screen.
    assert "traffic is on the backup at both ends, 0.2" in screen
    decision = "= brain-1: failover pi-osaka--vps-fra (both ends applied generation 12)"
    assert (decision in screen) == (height > 24)


def test_link_row_shows_state_active_path_latency_and_standby_proof() -> None:
    screen = shown(picture(bad_hour()))
    moved = line_of(f"{BERLIN}--{OSAKA} ", screen)
    assert "○ ! down 100 %" in moved
    assert "▶ ✓ direct 244 ms" in moved
    assert "» on backup 41 s" in moved
    at_home = line_of(f"{BERLIN}--{LISBON} ", screen)
    assert " ".join(at_home.split()) == f"{BERLIN}--{LISBON} ▶ ✓ direct 46 ms ● ✓ direct 51 ms on primary"
    relayed = line_of("pi-lisbon--vps-fra ", screen)
    assert "212 ms 1 %" in relayed
    assert "! waits 12 min" in relayed


def test_header_shows_when_the_controller_is_on_standby() -> None:
    assert "controller brain-1, mode auto" in shown(picture(bad_hour()))
    assert "controller brain-2, standby: brain-1 is the leader" in shown(picture(samples.standby()), 120)


def test_worst_links_and_nodes_are_listed_first() -> None:
    screen = shown(picture(bad_hour()))
    places = [
        screen.index(f"\n{name} ") for name in (f"{BERLIN}--{OSAKA}", "pi-lisbon--vps-fra", f"{BERLIN}--{LISBON}")
    ]
    assert places == sorted(places)
    assert screen.index(f"\n{OSAKA} ") < screen.index(f"\n{BERLIN} ")


def test_path_used_by_only_one_end_gets_its_own_marker() -> None:
    still = samples.calm()
    torn = replace(still.pairs[0], observed=("overlay", "backup"))
    screen = shown(picture(replace(still, pairs=(torn, *still.pairs[1:]))))
    assert "▷ ✓ direct 46 ms" in line_of(f"{BERLIN}--{LISBON} ", screen)
    assert "▷ ✓ direct 51 ms" in line_of(f"{BERLIN}--{LISBON} ", screen)


def test_node_row_shows_load_pressure_temperature_and_throttling() -> None:
    screen = shown(picture(bad_hour()), 160, 50)
    words = line_of("! spike", screen)
    for each in (OSAKA, "6.28", "100%/42%/0%", "81 °C", "78 %", "under-voltage; throttled"):
        assert each in words


@pytest.mark.parametrize(("celsius", "state", "is_marked"), [(82.0, None, False), (71.0, "high-temperature", True)])
def test_temperature_is_marked_only_above_the_nodes_own_threshold(celsius, state, is_marked):
    fleet = samples.calm()
    node = fleet.nodes[0]
    machine = samples.verdict("machine", node.name, state, Severity.WARNING, "too hot") if state else None
    report = replace(node.report, system=replace(node.report.system, temperature_c=celsius))
    screen = shown(picture(replace(fleet, nodes=(replace(node, report=report, machine=machine),))), 160, 50)
    assert f"{celsius:.0f} °C" in screen
    assert ("°C!" in screen) is is_marked


def test_dead_path_is_critical_only_while_traffic_uses_it():
    fleet = bad_hour()
    moved = next(pair for pair in fleet.pairs if pair.assigned == "backup")
    for observed, sign in ((("backup", "backup"), "!"), (("overlay", "backup"), "✗")):
        screen = shown(picture(replace(fleet, pairs=(replace(moved, observed=observed),))))
        assert f"{sign} down 100 %" in screen


def test_figures_of_a_dead_node_are_not_shown():
    def figures(fleet):
        node = next(each for each in fleet.nodes if each.name == samples.VPS)
        console = Console(file=io.StringIO(), width=160)
        tables.nodes(console, [node])
        watched = shown(picture(replace(fleet, nodes=(node,))), 160, 50)
        system = node.report.system
        return f"{system.load1:.1f}/" in console.file.getvalue(), f" {system.load1 / system.cores:.2f} " in watched

    assert figures(samples.calm()) == (True, True)
    assert figures(samples.silent_node()) == (False, False)


def test_quorum_at_risk_warning_names_failed_member_and_slow_disk() -> None:
    screen = shown(picture(samples.one_from_loss()))
    assert "QUORUM ! at risk; 2/3 answer, one more failure loses quorum" in screen
    assert "✗ pi-osaka: connection refused" in screen
    assert "slow disk? pi-lisbon: mmcblk0 is 97 %" in screen


def test_displayed_ages_keep_counting_between_updates() -> None:
    seen = heard(picture(bad_hour()), None, 157.0)
    screen = shown(seen, now=159.0)
    assert "✓ live" in screen
    assert "is dead, 100 s;" in screen
    assert "on backup 100 s" in screen
    assert "41 min left" in screen


def test_silent_or_disconnected_controller_is_shown_with_data_age() -> None:
    seen = picture(samples.calm())
    assert "✓ live" in shown(seen, now=105.0)
    silent = shown(seen, now=112.0)
    assert "! no data from the controller for 12 s" in silent
    assert "live" not in silent.splitlines()[0]
    lost = shown(replace(seen, trouble="the controller at http://x cannot be reached"), now=112.0)
    assert "✗ not connected, trying again; data is 12 s old" in lost
    assert "the controller at http://x cannot be reached" in lost
    assert samples.calm().summary in lost


def test_screen_without_data_shows_waiting_message_or_error() -> None:
    assert "waiting for the controller's first data" in shown(Picture())
    assert "nowhere" in shown(Picture(trouble="nowhere"))


@pytest.mark.parametrize(("width", "height"), [(80, 24), (160, 50)])
def test_large_fleet_screen_counts_the_rows_that_do_not_fit(width: int, height: int) -> None:
    fleet = samples.large()
    screen = shown(picture(fleet), width, height)
    lost = sum(pair.assigned == "backup" for pair in fleet.pairs)
    listed = sum("on backup" in line for line in screen.splitlines())
    assert f"LINKS 4950, {lost} unhealthy" in screen
    assert listed >= 4
    assert f"and {4950 - listed} more, {lost - listed} of them unhealthy" in screen
    [nodes_rest] = [line for line in screen.splitlines() if line.endswith("all healthy")]
    nodes = sum("✓ fresh" in line for line in screen.splitlines())
    assert nodes_rest == f"and {100 - nodes} more, all healthy"


def test_site_matrix_counts_impaired_links_between_sites() -> None:
    fleet = samples.large()
    site_of = {node.name: node.site for node in fleet.nodes}
    lost = [pair for pair in fleet.pairs if pair.assigned == "backup"]
    between = sum({site_of[node] for node in pair.nodes} == {"berlin", "osaka"} for pair in lost)
    lines = shown(picture(fleet), 160, 50).splitlines()
    head = next(number for number, line in enumerate(lines) if line.startswith("by site"))
    column = lines[head].index("berlin")
    osaka = next(line for line in lines[head:] if line.startswith("osaka "))
    assert osaka[column:].startswith(f"! {between} ")
    assert f"! berlin and osaka: {between} of 289 links impaired or moved" in shown(picture(fleet), 80, 24)


def test_narrow_screen_counts_the_path_columns_it_omits() -> None:
    assert "overlay +1" in shown(picture(bad_hour()), 50, 24)


def test_watch_screen_is_readable_without_colour() -> None:
    seen = picture(bad_hour())
    plain, coloured = shown(seen), shown(seen, colour=True)
    assert "\x1b[31" in coloured or "\x1b[1;31" in coloured
    without = shown(seen, colour=True, environment={"NO_COLOR": "1"})
    assert not any(f"{code}m" in without for code in ("[31", ";31", "[32", "[33", ";33", "[34"))
    for words in ("! down", "✓ direct", "! spike", "! WARNING", "» on backup"):
        assert words in plain


def test_plain_mode_uses_ascii_status_symbols() -> None:
    screen = shown(picture(bad_hour()), signs=PLAIN)
    assert "- ! down 100 %" in screen
    assert "T + direct 244 ms" in screen
    assert "s + direct 51 ms" in screen


def test_watch_screen_neutralises_escape_sequences_and_markup() -> None:
    hostile = "\x1b]0;owned\x07[bold]\x9b31m\u202e"
    view = bad_hour()
    dressed = replace(
        view,
        summary=hostile,
        nodes=tuple(replace(each, drift=(hostile,)) for each in view.nodes),
        pairs=tuple(replace(each, reason=hostile) for each in view.pairs),
        quorum=replace(view.quorum, leader=hostile),
        incidents=(replace(brief(), title=hostile),),
    )
    screen = shown(picture(dressed), 200, 60)
    assert "[bold]" in screen
    assert not set("\x1b\x07\x9b\u202e") & set(screen)


PICTURES = [
    picture(fleet)
    for fleet in (
        *(samples.calm(), bad_hour(), samples.blind(), samples.stuck(), samples.one_from_loss(), samples.hostile()),
        *(samples.recommended(), samples.large(30), replace(samples.calm(), nodes=(), pairs=())),
        replace(bad_hour(), incidents=tuple(map(brief, range(40))), pauses=samples.bad_hour().pauses * 40),
    )
]


@settings(max_examples=examples(150))
@given(
    st.sampled_from(PICTURES),
    st.integers(1, 250),
    st.integers(1, 90),
    st.floats(0, 1e6),
    st.sampled_from(["", "the connection is lost, " * 20]),
)
def test_watch_screen_fits_any_terminal_size(
    seen: Picture, width: int, height: int, later: float, trouble: str
) -> None:
    drawn = draw(replace(seen, trouble=trouble), width, height, 100.0 + later, AT, SIGNS)
    lines = drawn.split("\n", allow_blank=True)
    assert len(lines) <= height
    assert max(line.cell_len for line in lines) <= width


@given(st.integers(0, 100), st.lists(st.tuples(st.integers(0, 60), st.integers(1, 3)), max_size=4))
def test_sections_use_all_available_rows_without_exceeding_their_needs(
    room: int, wanted: list[tuple[int, int]]
) -> None:
    wants, steps = [want for want, _ in wanted], [step for _, step in wanted]
    given_out = share(room, wants, steps)
    assert sum(given_out) == min(room, sum(wants))
    assert all(got <= want for got, want in zip(given_out, wants, strict=True))


def test_small_section_leaves_its_spare_rows_to_the_others() -> None:
    assert share(14, [6, 4, 100], [2, 1, 1]) == [6, 4, 4]
    assert share(16, [4950, 100, 100], [2, 1, 1]) == [8, 4, 4]


def test_each_severity_has_a_distinct_symbol() -> None:
    for signs in (SIGNS, PLAIN):
        assert len({signs.severity[severity] for severity in Severity}) == len(Severity)
