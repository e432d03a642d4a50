---
argument_specs:
  main:
    short_description: A node of the fleet
    description: The agent under systemd, its settings, its service addresses, and what Tailscale must do for it.
    options:
      vagus_node_name:
        type: str
        default: ""
        description: Left out, the host's name in the inventory.
      vagus_site:
        type: str
        default: ""
        description: Where the node is, for people; incidents and pauses go by it.
      vagus_service_addresses:
        type: list
        elements: str
        required: true
        description: The addresses that vagus protects. The node's own in Tailscale (`tailscale ip`), or new ones such as `[10.99.0.1, "fd99::1"]`.
      vagus_service_addresses_manage:
        type: bool
        default: true
        description: Put them on `lo`, by `vagus-addresses.service`. False where you do that yourself.
      vagus_prefixes:
        type: list
        elements: str
        default: []
        description: Networks behind the node that move along with it.
      vagus_overlay_interface:
        type: str
        default: tailscale0
        description: The overlay's interface.
      vagus_overlay_networks:
        type: list
        elements: str
        default: [100.64.0.0/10, "fd7a:115c:a1e0::/48"]
        description: The overlay's own networks.
      vagus_overlay_addresses:
        type: list
        elements: str
        default: []
        description: The node's own addresses in the overlay. Needed of the broker, as its last resort; elsewhere without effect.
      vagus_tailscale:
        type: bool
        default: true
        description: Whether the overlay is Tailscale.
      vagus_tailscale_manage:
        type: bool
        default: false
        description: >-
          Consent to `tailscale set`: advertise prefixes and addresses that are not Tailscale's own, and accept those of others.
          False only reports what is missing. It never logs in and never touches ACLs.
      vagus_cluster_manage:
        type: bool
        default: false
        description: Turns on every setting of the agent's `[cluster]`, which docs/k3s.md lists. `vagus_agent_settings` can turn single ones off.
      vagus_agent_settings:
        type: dict
        default: {}
        description: >-
          Any setting of the agent, as tables of docs/configuration.md, on top of what the inventory says, such as
          `{etcd: {endpoint: "127.0.0.1:2379"}}`. Lists replace.
