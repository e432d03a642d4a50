"""Sends copies of packets over a standby path, so that traffic flows while a failed path is still being detected.

The kernel decides which packets to copy, so copying works even if the agent gets no CPU time.

- `plan` decides which peers get copies, and over which path. It does no I/O.
- `evidence`, `sending` and `receiving` build the nftables rules from the parts in `packets`, and describe them.
- `sampling` lets most packets of a fast flow skip those rules.
- `table` installs the rules and reads their counters, and `counts` adds the counters up.
- `notifications` lets the rules wake the agent, for example when a path does not answer.
- `requests` wakes it when a new connection or a DNS query gets no answer, and hands it that packet.
- `service` runs all of these modules inside the agent.
"""
