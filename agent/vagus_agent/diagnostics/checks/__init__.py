"""Turns facts about this node into obstacles: reasons why a path cannot carry a peer's traffic, with remedies.

Answered probes prove that a path works. These checks explain why probes fail, and find problems that probes cannot
detect: an address family that is not probed, packets larger than a probe, or an interface that may disappear. Both
`vagus-agent doctor` and the running agent's reports use these texts. A fact that could not be read never produces an
obstacle.
"""
