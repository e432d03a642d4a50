"""Adapts Tailscale's firewall and flannel's pod networks so that a running cluster survives a failover.

The main modules are:

- `pods` models the pod networks.
- `plan` decides which changes the host needs.
- `proof` decides when to ping a peer's pod subnet.
- `flannel`, `firewall` and `snat` read and write kernel state.
- `changes` applies the planned changes to the kernel.
- `service` runs all of these modules inside the agent.

`pods`, `plan` and `proof` do no I/O.
"""
