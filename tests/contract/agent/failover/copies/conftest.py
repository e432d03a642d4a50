from contextlib import ExitStack

import pytest

from contract.agent.failover.copies.pair import CopyNode


@pytest.fixture
def nodes():
    with ExitStack() as stack:
        a, b = CopyNode("a", 1, stack), CopyNode("b", 2, stack)
        for number, name in enumerate(("primary", "standby"), 1):
            mac = f"address 02:00:00:00:0{number}:0"
            a.netns.ip(f"link add {name} {mac}1 type veth peer {name} {mac}2 netns {b.netns.path}")
        a.connect(b)
        b.connect(a)
        yield a, b
