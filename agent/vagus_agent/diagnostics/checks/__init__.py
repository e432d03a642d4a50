"""Turns facts about this node into obstacles.

An obstacle describes why a path cannot carry a peer's traffic, and how to fix the problem. Both `vagus-agent doctor`
and the running agent's reports show obstacles.

When probes get no answer, the checks explain why. The checks also find problems that probes cannot detect:

- An IP version that is not probed may be broken.
- Packets that are larger than a probe may be lost.
- An interface may disappear later.

If a fact could not be read, the checks that need the fact report nothing.
"""
