---
ansible_user: root

vagus_fleet: home
# Made by scripts/build-release; relative to the playbooks.
vagus_release_dir: ../dist/vagus-0.10.0
vagus_backup_networks: [10.87.0.0/24, "fd87::/64"]
# Lets the backup pass Tailscale's firewall, and protects flannel's pods. docs/k3s.md lists what this changes on a node.
vagus_cluster_manage: true
# Keeps connections from Docker, Podman and Incus containers to other nodes open across a move.
vagus_snat_containers: true

# To start, the controller only recommends moves. Switch to "auto" once you trust them.
vagus_controller_settings:
  failover:
    mode: recommend
# On nodes that run an etcd member, in their own host_vars: docs/k3s.md has the systemd drop-in to install first.
# vagus_agent_settings:
#   etcd:
#     endpoint: 127.0.0.1:2379
#     ca_file: /run/credentials/vagus-agent.service/etcd-ca
#     cert_file: /run/credentials/vagus-agent.service/etcd-cert
#     key_file: /run/credentials/vagus-agent.service/etcd-key
# Only for vagus_prefixes, or addresses that are not Tailscale's own: consent to `tailscale set` on the nodes.
# vagus_tailscale_manage: true
