"""Fits vagus under a running cluster: Tailscale's firewall, and flannel's pod networks.

`pods` (what the pod networks are), `plan` (what to change for them) and `proof` are pure. `flannel`, `firewall` and
`snat` read and write the kernel, `changes` reconciles them, and `service` runs it all in the agent.
"""
