---
# A VPS and three homes: copy this folder to `inventory`, next to the playbooks, and edit it.
# docs/ansible.md has every variable.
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
      # The addresses that vagus protects: the node's own in Tailscale, as `tailscale ip` prints them there.
      vagus_service_addresses: [100.64.0.4, "fd7a:115c:a1e0::4"]
      vagus_backup_addresses: [10.87.0.4, "fd87::4"]
      # One reachable node is enough: the others find each other through it, and it relays where they cannot connect.
      vagus_backup_endpoint: 203.0.113.7
      # With flannel's wireguard-native, which has port 51820:
      # vagus_backup_port: 51822
      # The broker is here. Agents reach it by the backup first, then by this address.
      vagus_broker_addresses: [203.0.113.7]
    # The homes are behind routers and need no forwarded port. ansible_host is any address that you can reach with ssh.
    tokyo:
      ansible_host: tokyo.example.org
      vagus_site: Tokyo
      vagus_service_addresses: [100.64.0.1, "fd7a:115c:a1e0::1"]
      vagus_backup_addresses: [10.87.0.1, "fd87::1"]
    austin:
      ansible_host: austin.example.org
      vagus_site: Austin
      vagus_service_addresses: [100.64.0.2, "fd7a:115c:a1e0::2"]
      vagus_backup_addresses: [10.87.0.2, "fd87::2"]
    berlin:
      ansible_host: berlin.example.org
      vagus_site: Berlin
      vagus_service_addresses: [100.64.0.3, "fd7a:115c:a1e0::3"]
      vagus_backup_addresses: [10.87.0.3, "fd87::3"]
      # A LAN behind this node, which fails over with it. Tailscale must route it too.
      # vagus_prefixes: [192.168.30.0/24]
