---
ansible_user: root

vagus_fleet: home
# scripts/build-release creates this directory. The path is relative to the playbooks.
vagus_release_dir: ../dist/vagus-0.11.0
vagus_backup_networks: [10.88.0.0/24, "fd88::/64"]

# In "recommend" mode, the controller only reports what it would move and why. Switch to "auto" once you trust it.
vagus_controller_settings:
  failover:
    mode: recommend
# Set this in the host_vars of each node that runs an etcd member. First add the systemd drop-in from
# docs/reference/cluster.md, "Configure the member by hand".
# vagus_agent_settings:
#   etcd:
#     endpoint: 127.0.0.1:2379
#     ca_file: /run/credentials/vagus-agent.service/etcd-ca
#     cert_file: /run/credentials/vagus-agent.service/etcd-cert
#     key_file: /run/credentials/vagus-agent.service/etcd-key
# Allows site.yml to run `tailscale set` on the nodes. Otherwise it only reports the changes that are needed.
# vagus_tailscale_manage: true
