---
argument_specs:
  main:
    short_description: A node of the fleet
    description: Installs the agent with its unit, settings and service addresses, and checks Tailscale.
    options:
      vagus_node_name:
        type: str
        default: ""
        description: The node's name. Defaults to the host's name in the inventory.
      vagus_site:
        type: str
        default: ""
        description: The node's location. Incidents and pauses can cover a whole site.
      vagus_service_addresses:
        type: list
        elements: str
        required: true
        description: >-
          The addresses that vagus protects. Use the node's Tailscale addresses (`tailscale ip`), or new ones such as
          `[10.99.0.1, "fd99::1"]`.
      vagus_service_addresses_manage:
        type: bool
        default: true
        description: >-
          Add the service addresses to `lo` with `vagus-addresses.service`. Set to false if you manage them yourself.
      vagus_prefixes:
        type: list
        elements: str
        default: []
        description: Networks behind the node that fail over with it.
      vagus_overlay_interface:
        type: str
        default: tailscale0
        description: The interface of Tailscale, or of the network that you use in its place.
      vagus_overlay_networks:
        type: list
        elements: str
        default: [100.64.0.0/10, "fd7a:115c:a1e0::/48"]
        description: The address ranges of that network.
      vagus_overlay_addresses:
        type: list
        elements: str
        default: []
        description: >-
          The node's addresses on that network. Set them only on the broker's host. Other nodes try them if the broker's other
          addresses do not answer.
      vagus_tailscale:
        type: bool
        default: true
        description: Whether that network is Tailscale.
      vagus_tailscale_manage:
        type: bool
        default: false
        description: >-
          Let the playbook advertise and accept the subnet routes that vagus needs, with `tailscale set`. If false, it
          only reports missing routes. It never logs in or changes ACLs.
      vagus_cluster_manage:
        type: bool
        default: false
        description: >-
          Turns on the agent's `[cluster]` settings, which let the backup pass Tailscale's firewall and protect pods
          (see docs/k3s.md). You can turn single ones off in `vagus_agent_settings`.
      vagus_snat_containers:
        type: bool
        default: false
        description: Turns on `cluster.snat_containers`, so that connections from Docker, Podman and Incus containers to other nodes survive a move.
      vagus_enforce_access:
        type: bool
        description: >-
          Sets `tailscale.enforce_access`, which applies the tailnet's access rules to the backup. If unset, the node
          applies them.
      vagus_repair_tailscale:
        type: bool
        description: >-
          Let vagus restart a tailscaled that hangs, crashes or is stuck, and install the root units that do so. If
          unset, a new node that fails over allows this, and an installed node keeps its choice.
      vagus_watch_containers:
        type: bool
        description: >-
          Install the read-only root helper that lists containers and user services for the agent. If unset, a new node
          with Docker or Podman gets it, and an installed node keeps its choice.
      vagus_watch_disks:
        type: bool
        description: >-
          Install smartmontools without smartd, and the read-only root helper that runs smartctl for the agent. If
          unset, a new node with an NVMe, SATA or USB drive gets both, and an installed node keeps its choice.
      vagus_read_private_pages:
        type: bool
        description: >-
          Let checks search the pages on the node and in its private networks for a text. If unset, a new node allows
          this, and an installed node keeps its choice.
      vagus_copies:
        type: bool
        default: true
        description: Set to false to turn off `copies.enabled`, which copies packets to the backup while the current path does not answer.
      vagus_copies_always_ports:
        type: list
        elements: int
        default: []
        description: Sets `copies.always_ports`, the TCP and UDP ports whose packets are always copied. Set it on both nodes of a pair.
      vagus_copies_always_etcd:
        type: bool
        default: false
        description: Turns on `copies.always_etcd`, which always copies the traffic between etcd members. It can be set for all nodes.
      vagus_discover:
        type: bool
        description: >-
          Find the node's etcd member and k3s, and give the agent their client certificates. If unset, the node does
          so. If false, vagus does not warn that they run unwatched.
      vagus_agent_settings:
        type: dict
        default: {}
        description: >-
          Any agent settings from docs/configuration.md, merged over the generated ones, such as `{etcd: {endpoint:
          "127.0.0.1:2379"}}`. Lists are replaced.
