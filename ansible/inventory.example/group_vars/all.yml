---
ansible_user: root

vagus_fleet: home
# Made by scripts/build-release; relative to the playbooks.
vagus_release_dir: ../dist/vagus-0.11.0
vagus_backup_networks: [10.87.0.0/24, "fd87::/64"]
# Lets the backup pass Tailscale's firewall, and protects flannel's pods. docs/k3s.md lists what this changes on a node.
vagus_cluster_manage: true
# Keeps connections from Docker, Podman and Incus containers to other nodes open across a move.
vagus_snat_containers: true

# Failover is automatic. To approve each move yourself:
# vagus_controller_settings:
#   failover:
#     mode: recommend
# New nodes watch their etcd, k3s and containers, and restart a stuck tailscaled. To turn these off:
# vagus_discover: false
# vagus_watch_containers: false
# vagus_repair_tailscale: false
# New nodes let checks search the pages in their LAN for a text. To turn that off:
# vagus_read_private_pages: false
# Only for vagus_prefixes, or addresses that are not Tailscale's own: consent to `tailscale set` on the nodes.
# vagus_tailscale_manage: true
