---
ansible_user: root

vagus_fleet: home
# Made by scripts/build-release; relative to the playbooks.
vagus_release_dir: ../dist/vagus-0.4.0
vagus_backup_networks: [10.88.0.0/24, "fd88::/64"]

# Watch before you trust: the controller says what it would move, and why. Then "auto".
vagus_controller_settings:
  failover:
    mode: recommend
# On nodes that run a member of etcd, in their own host_vars: docs/k3s.md has the systemd drop-in that comes before.
# vagus_agent_settings:
#   etcd:
#     endpoint: 127.0.0.1:2379
#     ca_file: /run/credentials/vagus-agent.service/etcd-ca
#     cert_file: /run/credentials/vagus-agent.service/etcd-cert
#     key_file: /run/credentials/vagus-agent.service/etcd-key
# Consent to `tailscale set` on the nodes; without it, site.yml only says what is to be done.
# vagus_tailscale_manage: true
