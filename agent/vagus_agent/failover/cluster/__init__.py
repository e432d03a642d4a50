"""Adapts Tailscale's firewall and flannel's pod networks so that a running cluster survives a failover.

- `plan` decides which changes the host needs. It does no I/O.
- `firewall` and `snat` read and write kernel state.
- `changes` applies the planned changes to the kernel.
- `service` runs these modules inside the agent. It extends `links/pods`, which watches the pod networks.
"""
