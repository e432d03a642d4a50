"""Tests maintenance windows and the other guards that block automatic moves."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from unit.pair_world import BLIND, DEGRADED, DOWN, PAIR, SUSPECT, UP, World
from vagus_controller.config import Quality, Window
from vagus_controller.core.failover.windows import Windows
from vagus_controller.models import hours
from vagus_controller.models.hours import parse
from vagus_protocol.messages import LinkState, Observed, ObservedState

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
SUNDAY = datetime(2026, 11, 22, tzinfo=UTC)


def over(at: str, moment: datetime) -> Window | None:
    return Windows((Window(at=at, reason="works"),)).over("a", "tokyo", moment.timestamp())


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
            assert bool(over(at, when)) == covered, (at, moment)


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
    begun = [moment - timedelta(minutes=back) for back in range(length)]
    expected = any(DAYS[begin.weekday()] in days and begin.hour * 60 + begin.minute == first for begin in begun)
    assert bool(over(at, moment)) == expected


@pytest.mark.parametrize(
    ("at", "told"),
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
def test_invalid_window_time_is_rejected_with_a_reason(at: str, told: str) -> None:
    with pytest.raises(ValueError, match=told):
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


def test_a_window_covers_its_node_or_site_in_any_spelling() -> None:
    site = Window(at="* 00:00-24:00", scope="site", target="são  paulo ", reason="new router")
    node = Window(at="* 00:00-24:00", scope="node", target="B", reason="new disk")
    windows, wall = Windows((site, node)), SUNDAY.timestamp()
    assert windows.over("a", "Sa\u0303o Paulo", wall) == site
    assert windows.over("b", "austin", wall) == node
    assert windows.over("c", "austin", wall) is None


def test_a_window_with_a_date_is_open_once() -> None:
    once = "2026-11-22 02:00-04:00"
    assert over(once, SUNDAY + timedelta(hours=3))
    assert not over(once, SUNDAY + timedelta(days=7, hours=3))
    assert not over(once, SUNDAY - timedelta(days=7) + timedelta(hours=3))


def test_no_window_opens_while_the_wall_clock_is_unset() -> None:
    always = Windows((Window(at="* 00:00-24:00", reason="works"),))
    assert always.over("a", "", SUNDAY.timestamp())
    assert always.over("a", "", None) is None
    assert always.over("a", "", 0.0) is None
    assert always.over("a", "", 1000.0) is None


def test_failover_is_held_until_the_maintenance_window_ends() -> None:
    world = World(windows=(Window(at="sun 02:00-04:00", scope="site", target="site-b", reason="new router"),))
    world.both(DOWN)
    world.wall = (SUNDAY + timedelta(hours=3)).timestamp()
    (hold,) = world.wishes()
    assert hold.kind == "hold"
    assert hold.guard == "maintenance window"
    assert "new router" in hold.reason
    world.wall += 3600
    assert world.kinds() == ["failover"]


@pytest.mark.parametrize("node", PAIR)
def test_failover_is_held_for_a_node_with_automatic_moves_off(node: str) -> None:
    world = World()
    world.present(node, automatic=False)
    world.both(DOWN)
    (hold,) = world.wishes()
    assert hold.kind == "hold"
    assert f"{node}'s own configuration forbids automatic moves" in hold.reason
    assert world.failover.forbidden(world.fleet, world.situation, PAIR, world.now)


@pytest.mark.parametrize("alone", PAIR)
@pytest.mark.parametrize("node", PAIR)
def test_reflex_move_is_adopted_and_failed_back_despite_opt_out(node: str, alone: str) -> None:
    world = World(failback_hold_s=60.0)
    world.present(node, automatic=False)
    world.both(DOWN)
    assert [wish.kind for wish in world.wishes()] == ["hold"]
    peer = "b" if alone == "a" else "a"
    by_itself = Observed(
        v=1,
        node=alone,
        session="s",
        epoch=1,
        generation=1,
        state=ObservedState.APPLIED,
        paths={peer: "backup"},
        reflex={peer: "backup"},
    )
    world.fleet.on_observed(by_itself, world.now)
    assert [(each.kind, each.path) for each in world.decide()] == [("adopt", "backup")]
    world.fleet.on_observed(replace(by_itself, generation=2, reflex={}), world.now)
    told: list[str] = []
    for _ in range(40):
        world.now += 2.0
        world.both()
        told += [each.kind for each in world.decide()]
    assert told == ["failback"]
    # After the failback, the opt-out blocks automatic moves again.
    world.both(DOWN)
    (hold,) = world.wishes()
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
def test_pause_blindness_window_and_opt_out_each_block_automatic_moves(
    story: list[tuple[str, LinkState, LinkState, LinkState | None, int]], why: str, quorum_lost: bool, reflex: bool
) -> None:
    quality = Quality(mode="auto", members="auto", for_s=5.0)
    world = World(
        failback_hold_s=0.0, quality=quality, windows=(Window(at="sun 00:00-24:00", reason="works"),), max_moves=100_000
    )
    if why == "paused":
        world.paused = "works"
    elif why == "blind":
        world.controller = BLIND
    elif why == "in a window":
        world.wall = SUNDAY.timestamp() + 3600
    else:
        world.present("b", automatic=False)
    if quorum_lost:
        world.quorum_lost_since = world.now
    if reflex:
        alone = Observed(
            v=1,
            node="a",
            session="s",
            epoch=1,
            generation=1,
            state=ObservedState.APPLIED,
            paths={"b": "backup"},
            reflex={"b": "backup"},
        )
        world.fleet.on_observed(alone, world.now)
    for node, overlay, backup, heard, wait in story:
        world.now += wait
        world.say(node, overlay, backup, peer_overlay=heard)
        moves = {decision.kind for decision in world.wishes() if decision.moves}
        assert moves <= ({"adopt", "revert"} if why == "opted out" and reflex else set())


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
    assert hours.parse(at).has(minute) is inside


def test_time_zone_names_are_parsed_in_informal_spellings() -> None:
    for typed in ("10pm-6am america/new york", "22:00-06:00 (America/New_York)", "22:00-06:00 in America/New_York."):
        assert hours.parse(typed).canonical == "* 22:00-06:00 America/New_York"
    assert hours.parse("22:00-06:00 Etc/UTC").canonical == "* 22:00-06:00"
    with pytest.raises(ValueError, match="unknown time zone 'europe/atlantis'"):
        hours.parse("22:00-06:00 Europe/Atlantis")
