---
argument_specs:
  main:
    short_description: The backup network, a WireGuard mesh that also carries the service addresses
    description: Prepares a node for the agent's WireGuard tunnel, which the role vagus_agent then starts.
    options:
      vagus_backup_manage:
        type: bool
        default: true
        description: >-
          Set to false if you have your own backup network, such as WireGuard, Nebula or a LAN (see docs/networks.md).
      vagus_backup_interface:
        type: str
        default: wg-vagus
        description: The backup's interface.
      vagus_backup_networks:
        type: list
        elements: str
        required: true
        description: The backup's networks, such as `[10.87.0.0/24, "fd87::/64"]`, the same on all nodes.
      vagus_backup_addresses:
        type: list
        elements: str
        required: true
        description: The node's addresses in the backup network, at most one per family.
      vagus_backup_endpoint:
        type: str
        default: ""
        description: >-
          Address or name at which other nodes reach this node's WireGuard. Omit it behind NAT; at least one node needs
          one.
      vagus_backup_port:
        type: int
        default: 51820
        description: >-
          UDP listen port. On a node without an endpoint, the default is derived from the first backup address: 52005
          for 10.87.0.5.
      vagus_backup_relay:
        type: bool
        default: true
        description: Whether a node with an endpoint relays for pairs that cannot reach each other.
      vagus_backup_lan_addresses:
        type: list
        elements: str
        default: []
        description: >-
          The node's LAN addresses, for peers on that LAN that cannot reach any relay. Defaults to its SSH address if
          that is a private IPv4 address.
      vagus_backup_keepalive:
        type: int
        default: 25
        description: Seconds between NAT keepalives; 0 turns them off.
      vagus_backup_mtu:
        type: int
        default: 1420
        description: MTU of the backup's interface.
      vagus_backup_userspace:
        type: bool
        default: true
        description: >-
          Install wireguard-go if the kernel has no WireGuard (old kernels, containers). If false, the playbook fails
          there instead.
