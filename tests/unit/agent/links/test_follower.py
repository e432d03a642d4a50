"""Tests that a node with one path tells the controller the same, whether or not it has loaded the failover."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from unit.agent.failover.selection.selector_harness import AGENT_CONFIG, SelectorHarness
from vagus_agent.links.assigned.follower import PathFollower
from vagus_protocol.messages import LinkState

ONE_PATH = replace(AGENT_CONFIG, paths=AGENT_CONFIG.paths[:1])
PEERS, NUMBERS = st.sampled_from("bc"), st.integers(1, 3)
STEPS = st.one_of(
    st.tuples(st.just("set_link"), st.tuples(PEERS, st.just("overlay"), st.sampled_from(LinkState)), st.just({})),
    st.tuples(st.just("run"), st.tuples(st.sampled_from([1, 70])), st.just({})),
    st.tuples(st.sampled_from(["restart", "set_leader"]), st.tuples(st.booleans()), st.just({})),
    st.tuples(
        st.just("assign"),
        st.tuples(st.tuples(NUMBERS, NUMBERS)),
        st.dictionaries(st.sampled_from("bcx"), st.sampled_from(["overlay", "overlay", "backup"])),
    ),
)


@given(st.lists(STEPS, max_size=20))
def test_follower_reports_and_saves_what_the_selector_does(steps):
    follower, selector = SelectorHarness(ONE_PATH, PathFollower), SelectorHarness(ONE_PATH)
    for method, arguments, options in steps:
        for harness in (follower, selector):
            getattr(harness, method)(*arguments, **options)
        for output in ("published", "notes", "disk"):
            assert getattr(follower, output) == getattr(selector, output)
