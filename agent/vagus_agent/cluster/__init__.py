"""Adapts Tailscale's firewall and flannel's pod networks so that a running cluster survives a failover.

`pods` (the model of the pod networks), `plan` (the changes they need) and `proof` do no I/O. `flannel`, `firewall` and
`snat` read and write kernel state, `changes` reconciles that state, and `service` runs everything in the agent.
"""
