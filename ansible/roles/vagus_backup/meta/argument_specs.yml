---
argument_specs:
  main:
    short_description: The backup network, a WireGuard mesh that carries the service addresses too
    description: Prepares a node for the agent's WireGuard tunnel, which the role vagus_agent then starts.
    options:
      vagus_backup_manage:
        type: bool
        default: true
        description: False where you have a backup network of your own (WireGuard, Nebula, a LAN); see docs/ansible.md for what it must carry.
      vagus_backup_interface:
        type: str
        default: wg-vagus
        description: The backup's interface.
      vagus_backup_networks:
        type: list
        elements: str
        required: true
        description: The backup's own networks, such as `[10.88.0.0/24, "fd88::/64"]`, the same on all nodes.
      vagus_backup_addresses:
        type: list
        elements: str
        required: true
        description: The node's own addresses in it, at most one of each family.
      vagus_backup_endpoint:
        type: str
        default: ""
        description: Address or name at which other nodes reach its WireGuard. Left out behind NAT; at least one node needs it.
      vagus_backup_port:
        type: int
        default: 51820
        description: >-
          UDP listen port. Left out on a node without an endpoint, it follows from the first backup address: 52005 for 10.88.0.5.
      vagus_backup_relay:
        type: bool
        default: true
        description: Whether a node with an endpoint relays for pairs that cannot reach each other.
      vagus_backup_lan_addresses:
        type: list
        elements: str
        default: []
        description: >-
          The node's LAN addresses, for peers on that LAN that cannot reach any relay. Left out, its ssh address if that is a private IPv4 address.
      vagus_backup_keepalive:
        type: int
        default: 25
        description: Seconds between packets that keep NAT open; 0 for none.
      vagus_backup_mtu:
        type: int
        default: 1420
        description: Of the interface.
      vagus_backup_userspace:
        type: bool
        default: true
        description: Install wireguard-go where the kernel has no WireGuard (old kernels, containers). False says so and stops instead.
