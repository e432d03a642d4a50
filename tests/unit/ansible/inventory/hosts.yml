---
# A fleet with service addresses and a LAN, for the unit tests.
vagus_brokers:
  hosts:
    vps:
vagus_controllers:
  hosts:
    vps:
vagus_nodes:
  hosts:
    vps:
      ansible_host: 203.0.113.7
      vagus_site: Frankfurt
      vagus_service_addresses: [10.99.0.4, "fd99::4"]
      vagus_backup_addresses: [10.88.0.4, "fd88::4"]
      # One reachable node is enough: the others find each other through it, and it relays where they cannot connect.
      vagus_backup_endpoint: 203.0.113.7
      # The broker runs on this host. Agents try the backup network first, then this address, then the overlay.
      vagus_broker_addresses: [203.0.113.7]
      vagus_overlay_addresses: [100.64.0.4]
    # The home nodes are behind routers and need no port forwarding. ansible_host is any address that SSH can reach.
    tokyo:
      ansible_host: tokyo.example.org
      vagus_site: Tokyo
      vagus_service_addresses: [10.99.0.1, "fd99::1"]
      vagus_backup_addresses: [10.88.0.1, "fd88::1"]
    austin:
      ansible_host: austin.example.org
      vagus_site: Austin
      vagus_service_addresses: [10.99.0.2, "fd99::2"]
      vagus_backup_addresses: [10.88.0.2, "fd88::2"]
    berlin:
      ansible_host: berlin.example.org
      vagus_site: Berlin
      vagus_service_addresses: [10.99.0.3, "fd99::3"]
      vagus_backup_addresses: [10.88.0.3, "fd88::3"]
      # A LAN behind this node. Its traffic fails over together with the node's.
      vagus_prefixes: [192.168.30.0/24]
