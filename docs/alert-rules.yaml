# Prometheus alerts on the metrics in docs/interfaces.md, in addition to the controller's own notifications. Problems that
# the controller solves itself, such as a Tailscale outage whose traffic has moved to the backup, cause no alert.
groups:
  - name: vagus-controller
    rules:
      - alert: VagusControllerAway
        expr: up{job="vagus"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "vagus controller {{ $labels.instance }} is not responding"
          description: "Agents still move traffic off dead paths on their own. Check its log: sudo journalctl -u vagus-controller"
      - alert: VagusControllerTrouble
        expr: vagus_controller_problems > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "vagus controller {{ $labels.instance }} reports {{ $value }} problems"
          description: "GET /healthz lists them, such as no broker connection or a full disk."
      - alert: VagusControllerBlind
        expr: vagus_controller_state{state="blind"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "vagus controller {{ $labels.instance }} has lost its broker or most of the fleet, and moves no traffic"
          description: "Check its own network and its broker first; the fleet is probably fine."
      - alert: VagusNobodyLeads
        expr: sum(vagus_controller_leads) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No vagus controller is leading: no decisions are made for the fleet"
          description: "The web page of each controller shows why it is on standby. Scrape all controllers of the fleet; otherwise a single standby triggers this alert."
  - name: vagus-quorum
    rules:
      - alert: VagusQuorumLost
        expr: vagus_quorum_state{state="lost"} == 1
        labels: {severity: critical}
        annotations:
          summary: "etcd has no quorum"
          description: "sudo vagusctl why quorum names the members and links responsible."
      - alert: VagusQuorumAtRisk
        expr: vagus_quorum_margin <= 0 and on (instance) vagus_quorum_voters > 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "etcd loses quorum with the next failure"
          description: "sudo vagusctl why quorum lists the members that do not answer."
      - alert: VagusLeaderChanges
        expr: vagus_quorum_leader_changes_1h >= 3
        labels: {severity: warning}
        annotations:
          summary: "etcd changed its leader {{ $value }} times in an hour"
          description: "Look for slow disks, relayed links between members, and load spikes at these times."
      - alert: VagusEtcdSlow
        expr: vagus_node_etcd_read_seconds > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "etcd reads on {{ $labels.node }} take {{ $value | humanizeDuration }}"
          description: "Check for a slow disk (I/O pressure) or a slow link to the leader."
  - name: vagus-nodes
    rules:
      - alert: VagusNodeDown
        expr: vagus_node_liveness{state="node down"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }}{{ with $labels.site }} ({{ . }}){{ end }} is down: no reports, and no peer can reach it"
          description: "sudo vagusctl why {{ $labels.node }}"
      - alert: VagusNodeOffline
        expr: vagus_node_liveness{state="offline"} == 1
        # Long enough for a reboot or an upgrade.
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The agent on {{ $labels.node }} was stopped"
          description: "Start it again. If it is gone for good, run sudo vagusctl nodes remove {{ $labels.node }}."
      - alert: VagusNodeSilent
        expr: vagus_node_liveness{state="unknown"} == 1 and on (instance) vagus_controller_state{state="connected"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} is not reporting, and no peer can tell whether it is up"
          description: "sudo vagusctl why {{ $labels.node }}"
      - alert: VagusNodeCutOff
        expr: vagus_node_liveness{state="cut off"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }}{{ with $labels.site }} ({{ . }}){{ end }} is up, but cannot reach the broker"
          description: "Its peers can reach it. Check its broker addresses and the broker's log."
      - alert: VagusLoadSpike
        expr: vagus_node_load_state{state="spike"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }}{{ with $labels.site }} ({{ . }}){{ end }} is overloaded"
          description: "sudo vagusctl why {{ $labels.node }} names the cause."
      - alert: VagusDrift
        expr: vagus_node_drift > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Routes on {{ $labels.node }} differ from the assigned paths"
          description: "Another program keeps changing them. Run sudo vagus-agent doctor there."
      - alert: VagusUndervoltage
        expr: vagus_node_undervoltage == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Under-voltage on {{ $labels.node }}"
          description: "Check power supply and cable. The firmware throttles the CPU, and disks may fail."
      - alert: VagusHot
        expr: vagus_node_temperature_celsius > 80
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} is at {{ $value }} °C"
          description: "A Raspberry Pi throttles its CPU from 80 °C."
      - alert: VagusDiskFull
        expr: vagus_node_disk_used_ratio > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Disk on {{ $labels.node }} is {{ $value | humanizePercentage }} full"
          description: "When it is full, etcd stops and the agent cannot save its state."
  - name: vagus-links
    rules:
      - alert: VagusPairWaits
        expr: sum by (path) (vagus_pairs{status="waiting"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} pairs cannot leave {{ $labels.path }}"
          description: "sudo vagusctl status lists them with the reason."
      - alert: VagusPairRecommended
        expr: sum by (path) (vagus_pairs{status="recommended"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} pairs are waiting for approval to move"
          description: "Approve with sudo vagusctl approve PAIR."
      - alert: VagusStandbyNotProven
        # "overlay" is the path over Tailscale. If your first path has another name, write that here.
        expr: vagus_live_links_unproven{path!="overlay"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.path }} is not proven for {{ $value }} pairs: they have no working backup"
          description: "sudo vagusctl why PAIR names the host and setting responsible."
      - alert: VagusRelayBusy
        expr: vagus_relay_bytes_per_second > 1000000
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} has relayed more than 1 MB/s on {{ $labels.path }} for an hour"
          description: "This may use up its traffic allowance. sudo vagusctl links shows the pairs that it relays."

  - name: vagus-checks
    rules:
      - alert: VagusCheckDown
        # Without the label "node", the alert continues when another node takes over the check.
        expr: max by (check) (vagus_check_state{state="down"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.check }} is down"
          description: "sudo vagusctl checks shows the reason."
      - alert: VagusCheckUnseen
        expr: max by (check) (vagus_check_state{state="unseen"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "vagus cannot see the state of {{ $labels.check }}"
          description: "sudo vagusctl checks shows the reason."
