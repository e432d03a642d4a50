"""Keeps the fleet's MagicDNS names in /etc/hosts, so that they resolve while tailscaled does not answer.

- `hosts` decides which lines vagus wants in the file. It does no I/O.
- `magicdns`, `resolver` and `dns_servers` gather the facts for that decision.
- `hosts_file` reads the file, and changes vagus' lines in it.
- `probe` runs in the agent, and checks that MagicDNS works without those lines.
- `updater`, `wait.sh` and `remove` are the programs of vagus-names.service. They run apart from the agent, which must
  not write to /etc.
"""
