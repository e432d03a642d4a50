"""Tests maintenance windows and the other conditions that block automatic moves."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from unit.controller.core.failover.policy_harness import BLIND, DEGRADED, DOWN, PAIR, SUSPECT, UP, PolicyHarness
from vagus_controller.config import QualityConfig, Window
from vagus_controller.core.failover.guards import Guard, GuardName, OptOut
from vagus_controller.core.failover.windows import Windows
from vagus_controller.models import hours
from vagus_controller.models.hours import parse
from vagus_protocol.messages import LinkState, Observed, ObservedState

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
SUNDAY = datetime(2026, 11, 22, tzinfo=UTC)


def open_window(at: str, moment: datetime) -> Window | None:
    return Windows((Window(at=at, reason="works"),)).covering("a", "tokyo", moment.timestamp())


@pytest.mark.parametrize(
    ("at", "inside", "outside"),
    [
        ("sun 02:00-04:00", ["sun 02:00", "sun 03:59"], ["sun 01:59", "sun 04:00", "sat 03:00", "mon 03:00"]),
        ("mon-fri 22:00-06:00", ["mon 22:00", "sat 05:59", "fri 23:00"], ["mon 05:59", "sat 06:00", "sun 23:00"]),
        ("sun 23:00-01:00", ["sun 23:30", "mon 00:30"], ["sun 00:30", "mon 23:30", "mon 01:00"]),
        ("sat,sun 00:00-24:00", ["sat 00:00", "sun 23:59"], ["fri 23:59", "mon 00:00"]),
        ("* 03:00-03:30", ["wed 03:29", "sun 03:00"], ["wed 03:30"]),
        ("fri-mon 12:00-13:00", ["fri 12:00", "sun 12:00", "mon 12:00"], ["tue 12:00", "thu 12:00"]),
        (" Sun  02:00-04:00 ", ["sun 02:00"], ["mon 02:00"]),
        # These dates fall in the week that starts on `SUNDAY`.
        ("2026-11-23 22:00-02:00", ["mon 22:00", "tue 01:59"], ["mon 21:59", "tue 02:00", "sun 23:00"]),
        ("2026-11-24,2026-11-26 00:00-24:00", ["tue 12:00", "thu 00:00"], ["mon 12:00", "wed 00:00", "fri 00:00"]),
    ],
)
def test_window_covers_exactly_its_days_and_hours(at: str, inside: list[str], outside: list[str]) -> None:
    for moments, covered in ((inside, True), (outside, False)):
        for moment in moments:
            day, clock = moment.split()
            hours, minutes = map(int, clock.split(":"))
            when = SUNDAY + timedelta(days=(DAYS.index(day) + 1) % 7, hours=hours, minutes=minutes)
            assert bool(open_window(at, when)) == covered, (at, moment)


@pytest.mark.slow
@given(
    st.sets(st.sampled_from(DAYS), min_size=1),
    st.integers(0, 1439),
    st.integers(0, 1440),
    st.integers(0, 60 * 24 * 365),
)
def test_window_is_open_from_its_start_for_its_full_duration(
    days: set[str], first: int, last: int, minute: int
) -> None:
    if first == last:
        return
    at = f"{','.join(days)} {first // 60:02}:{first % 60:02}-{last // 60:02}:{last % 60:02}"
    moment = SUNDAY + timedelta(minutes=minute)
    length = last - first if last > first else last - first + 1440
    starts = [moment - timedelta(minutes=minutes_ago) for minutes_ago in range(length)]
    expected = any(DAYS[start.weekday()] in days and start.hour * 60 + start.minute == first for start in starts)
    assert bool(open_window(at, moment)) == expected


@pytest.mark.parametrize(
    ("at", "message"),
    [
        ("", "days and hours such as"),
        ("sunny 02:00-04:00", "'sunny' is not a valid day"),
        ("s 02:00-04:00", "is not a valid day"),
        ("02:00-04:00", "has no days"),
        ("01/02/2027 02:00-04:00", "is not a valid day"),
        ("sat 01:00-02:00, sun 03:00-04:00", "is not a valid day"),
        ("every other sunday 02:00-04:00", "is not a valid day"),
        ("mon-xyz 02:00-04:00", "is not a valid day"),
        *(
            (f"sun {hours}", "ambiguous")
            for hours in ("2-4", "9-11pm", "10pm-6", "10:00-11:00pm", "9:00-5:00", "09:00-5:00")
        ),
        *((f"sun 02:00-04:00 {zone}", "in UTC") for zone in ("JST", "UTC+9", "UTC-5", "on your clock")),
        ("sun 13pm-2am", "1 to 12"),
        ("sun 02:00-25:00", "00:00 to 24:00"),
        ("sun 02:60-04:00", "00:00 to 24:00"),
        ("sun 24:00-04:00", "00:00 to 24:00"),
        ("sun 02:00-02:00", "same time"),
        ("0 2 * * 0", "days and hours such as"),
        ("2026-02-29 02:00-04:00", "is not a valid day"),
        ("2026-13-01 02:00-04:00", "is not a valid day"),
        ("2026-11-23,sun 02:00-04:00", "is not a valid day"),
    ],
)
def test_invalid_window_time_is_rejected_with_a_reason(at: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse(at, needs_days=True)


@pytest.mark.parametrize(
    ("typed", "canonical"),
    [
        ("Daily 22:00–06:00", "* 22:00-06:00"),
        ("Mon–Fri 22:00 — 24:00 UTC.", "mon-fri 22:00-24:00"),
        ("Sunday 2:00-4:00", "sun 02:00-04:00"),
        ("Sundays, 2.30-4.00", "sun 02:30-04:00"),
        ("every day from 10pm to 6am", "* 22:00-06:00"),
        ("10pm-06:00", "* 22:00-06:00"),
        ("Sat, Sun 10:30\u202fPM - 6 a.m.", "sat,sun 22:30-06:00"),
        ("Tues and Thurs 12am-12pm", "tue,thu 00:00-12:00"),
        ("Monday to Friday noon-midnight", "mon-fri 12:00-00:00"),
        ("weekdays 22-6", "mon-fri 22:00-06:00"),
        ("weekends all day", "sat-sun 00:00-24:00"),
        ("\u200b2026\u201112\u20114\u00a022:00:00-2:00:00", "2026-12-04 22:00-02:00"),
    ],
)
def test_informal_day_and_time_formats_are_normalised(typed: str, canonical: str) -> None:
    assert parse(typed).canonical == canonical
    assert parse(typed) == parse(canonical)


def test_window_matches_its_node_or_site_regardless_of_case_and_spacing() -> None:
    site = Window(at="* 00:00-24:00", scope="site", target="são  paulo ", reason="new router")
    node = Window(at="* 00:00-24:00", scope="node", target="B", reason="new disk")
    windows, wall = Windows((site, node)), SUNDAY.timestamp()
    assert windows.covering("a", "Sa\u0303o Paulo", wall) == site
    assert windows.covering("b", "austin", wall) == node
    assert windows.covering("c", "austin", wall) is None


def test_a_window_with_a_date_is_open_once() -> None:
    once = "2026-11-22 02:00-04:00"
    assert open_window(once, SUNDAY + timedelta(hours=3))
    assert not open_window(once, SUNDAY + timedelta(days=7, hours=3))
    assert not open_window(once, SUNDAY - timedelta(days=7) + timedelta(hours=3))


def test_no_window_opens_while_the_wall_clock_is_unset() -> None:
    always = Windows((Window(at="* 00:00-24:00", reason="works"),))
    assert always.covering("a", "", SUNDAY.timestamp())
    assert always.covering("a", "", None) is None
    assert always.covering("a", "", 0.0) is None
    assert always.covering("a", "", 1000.0) is None


def test_failover_is_held_until_the_maintenance_window_ends() -> None:
    harness = PolicyHarness(windows=(Window(at="sun 02:00-04:00", scope="site", target="site-b", reason="new router"),))
    harness.report_both(DOWN)
    harness.wall = (SUNDAY + timedelta(hours=3)).timestamp()
    (hold,) = harness.proposals()
    assert hold.kind == "hold"
    assert hold.guard == GuardName.WINDOW
    assert "new router" in hold.reason
    harness.wall += 3600
    assert harness.decision_kinds() == ["failover"]


@pytest.mark.parametrize("node", PAIR)
def test_failover_is_held_for_a_node_with_automatic_moves_off(node: str) -> None:
    harness = PolicyHarness()
    harness.announce(node, automatic=False)
    harness.report_both(DOWN)
    (hold,) = harness.proposals()
    assert hold.kind == "hold"
    assert hold.guard == GuardName.OPT_OUT
    guard = harness.failover.blocking_guard(harness.fleet, harness.situation, PAIR, harness.now)
    assert guard == Guard(GuardName.OPT_OUT, blocks=True, facts=OptOut(node))


@pytest.mark.parametrize("mover", PAIR)
@pytest.mark.parametrize("node", PAIR)
def test_pair_moved_by_an_agent_returns_to_its_primary_path_even_if_automatic_moves_are_off(
    node: str, mover: str
) -> None:
    harness = PolicyHarness(failback_hold_s=60.0)
    harness.announce(node, automatic=False)
    harness.report_both(DOWN)
    assert [proposal.kind for proposal in harness.proposals()] == ["hold"]
    peer = "b" if mover == "a" else "a"
    reflex_move = Observed(
        v=1,
        node=mover,
        session="s",
        epoch=1,
        generation=1,
        state=ObservedState.APPLIED,
        paths={peer: "backup"},
        reflex={peer: "backup"},
    )
    harness.fleet.on_observed(reflex_move, harness.now)
    assert [(decision.kind, decision.path) for decision in harness.decide()] == [("adopt", "backup")]
    harness.fleet.on_observed(replace(reflex_move, generation=2, reflex={}), harness.now)
    kinds: list[str] = []
    for _ in range(40):
        harness.now += 2.0
        harness.report_both()
        kinds += [decision.kind for decision in harness.decide()]
    assert kinds == ["failback"]
    # After the failback, the node's `automatic=False` blocks automatic moves again.
    harness.report_both(DOWN)
    (hold,) = harness.proposals()
    assert hold.guard == "opt-out"


STATES = st.sampled_from([UP, DOWN, DEGRADED, SUSPECT, LinkState.UNKNOWN])


@given(
    st.lists(
        st.tuples(st.sampled_from("ab"), STATES, STATES, st.sampled_from([None, UP, DOWN]), st.integers(0, 60)),
        max_size=30,
    ),
    st.sampled_from(["paused", "blind", "in a window", "opted out"]),
    st.booleans(),
    st.booleans(),
)
def test_no_automatic_move_happens_while_any_blocking_condition_holds(
    steps: list[tuple[str, LinkState, LinkState, LinkState | None, int]], blocker: str, quorum_lost: bool, reflex: bool
) -> None:
    quality = QualityConfig(mode="auto", members="auto", for_s=5.0)
    harness = PolicyHarness(
        failback_hold_s=0.0, quality=quality, windows=(Window(at="sun 00:00-24:00", reason="works"),), max_moves=100_000
    )
    if blocker == "paused":
        harness.paused = "works"
    elif blocker == "blind":
        harness.controller = BLIND
    elif blocker == "in a window":
        harness.wall = SUNDAY.timestamp() + 3600
    else:
        harness.announce("b", automatic=False)
    if quorum_lost:
        harness.quorum_lost_since = harness.now
    if reflex:
        reflex_move = Observed(
            v=1,
            node="a",
            session="s",
            epoch=1,
            generation=1,
            state=ObservedState.APPLIED,
            paths={"b": "backup"},
            reflex={"b": "backup"},
        )
        harness.fleet.on_observed(reflex_move, harness.now)
    for node, overlay, backup, peer_state, wait in steps:
        harness.now += wait
        harness.report(node, overlay, backup, peer_overlay=peer_state)
        moves = {decision.kind for decision in harness.proposals() if decision.moves}
        assert moves <= ({"adopt", "revert"} if blocker == "opted out" and reflex else set())


@pytest.mark.parametrize(
    ("at", "utc", "inside"),
    [
        ("sun 02:00-04:00 Europe/Berlin", "2026-01-04 01:00", True),
        ("sun 02:00-04:00 Europe/Berlin", "2026-01-04 00:59", False),
        ("sun 02:00-04:00 Europe/Berlin", "2026-07-05 00:00", True),
        ("sun 02:00-04:00 Europe/Berlin", "2026-07-05 02:00", False),
        # Daylight saving time ends on this night, so 02:30 occurs twice.
        ("sun 02:00-03:00 Europe/Berlin", "2026-10-25 00:30", True),
        ("sun 02:00-03:00 Europe/Berlin", "2026-10-25 01:30", True),
        ("mon 08:00-09:00 Asia/Tokyo", "2026-01-04 23:30", True),
        ("2026-12-24 22:00-02:00 America/Chicago", "2026-12-25 07:59", True),
        ("2026-12-24 22:00-02:00 America/Chicago", "2026-12-24 23:00", False),
    ],
)
def test_window_in_a_time_zone_follows_daylight_saving_time(at, utc, inside) -> None:
    minute = int(datetime.fromisoformat(utc).replace(tzinfo=UTC).timestamp()) // 60
    assert hours.parse(at).contains(minute) is inside


def test_time_zone_names_are_parsed_in_informal_spellings() -> None:
    for typed in ("10pm-6am america/new york", "22:00-06:00 (America/New_York)", "22:00-06:00 in America/New_York."):
        assert hours.parse(typed).canonical == "* 22:00-06:00 America/New_York"
    assert hours.parse("22:00-06:00 Etc/UTC").canonical == "* 22:00-06:00"
    with pytest.raises(ValueError, match="unknown time zone 'europe/atlantis'"):
        hours.parse("22:00-06:00 Europe/Atlantis")
