"""Text for a refused claim to an address. The agent's log, the doctor and the controller use the same words."""

from __future__ import annotations

from vagus_protocol.messages import ClaimCode, RefusedClaim


def describe(claim: RefusedClaim) -> str:
    peer, network = claim.peer, claim.network
    device = f"the Tailscale device {claim.owner}" if claim.owner else "another Tailscale device"
    match claim.code:
        case ClaimCode.PREFIX:
            return f"the network {network} that {peer} claims is refused, because it contains the address of {device}"
        case ClaimCode.POD_SUBNET:
            return f"the pod subnet {network} that {peer} claims is refused, because it is now routed to {device}"
        case ClaimCode.NOT_JOINED:
            return f"the address {network} that {peer} claims is refused, because {peer} joined with another address"
        case ClaimCode.OTHER_NODE:
            return f"the address {network} that {peer} claims is refused, because it belongs to the node {claim.owner}"
    return f"the address {network} that {peer} claims is refused, because it belongs to {device}"


def remedy(claim: RefusedClaim) -> str:
    peer = claim.peer
    join_again = f"run `sudo vagusctl nodes add {peer} --again`, and run the line that it prints on {peer}"
    match claim.code:
        case ClaimCode.PREFIX:
            return f"give {peer} a prefix or pod network that contains no Tailscale address"
        case ClaimCode.POD_SUBNET:
            return f"approve this route only for {peer}, in Tailscale's admin console or in headscale"
        case ClaimCode.NOT_JOINED:
            return f"undo the change in {peer}'s agent.toml. If Tailscale gave {peer} a new address, {join_again}"
        case ClaimCode.OTHER_NODE:
            return f"give {peer} its own addresses in its agent.toml, and restart its agent"
    return (
        f"correct {peer}'s addresses in agent.toml or in the Ansible inventory. If {peer} was added with a join line, "
        f"{join_again}. If that device really is {peer}, run `sudo tailscale set --hostname={peer}` on it"
    )
