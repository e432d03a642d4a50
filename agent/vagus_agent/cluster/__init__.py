"""Adapts Tailscale's firewall and flannel's pod networks so that a running cluster survives a failover.

`pods` (the model of the pod networks), `plan` (the changes they need) and `proof` (when to ping a peer's pods) do no
I/O. `flannel`, `firewall` and `snat` read and write kernel state, `changes` makes that state match the plan, and
`service` runs everything in the agent.
"""
