"""The text that reports have in common, as a preset dictionary for zlib.

Both ends need exactly the same bytes, so never change them. A report with other fields only compresses less well.
"""

from __future__ import annotations

from typing import Final

# zlib refers to the end of a dictionary most cheaply, so the parts that only some nodes send come first.
DICTIONARY: Final = (
    b'"etcd":{"answering":true,"age_s":0.0,"patience_s":0.0,"cluster_id":"","version":"3.5.","member_id":"",'
    b'"leader_id":"","term":0,"raft_index":0,"applied_index":0,"db_bytes":0,"members":[{"id":"","name":"",'
    b'"peer_urls":["https://100.64.0.1:2380"]}],"read_s":0.00,"heartbeat_s":0.5,"election_s":5.0,"quota_bytes":0},'
    b'"copies":{"support":"on","always_ports":[2380],"peers":[{"peer":"'
    b'"relay":"derp","transport":"relayed","relayed_by":"vps"},{"peer":"","path":"backup","state":"up","transport":"lan"'
    b'"psi_cpu":{"some":0.0,"full":0.0},"psi_io":{"some":0.0,"full":0.0},"psi_memory":{"some":0.0,"full":0.0},'
    b'"swap_bytes":0,"swap_used_bytes":0,"temperature_c":50.0,"temperature_limit_c":80.0,"throttling":{'
    b'"undervoltage":false,"frequency_capped":false,"throttled":false,"soft_temp_limit":false,'
    b'"undervoltage_since_boot":false,"throttled_since_boot":false},"sensors":[{"name":"cpu","wifi":{"interface":"wlan0"'
    b'{"mount":"/boot/firmware",{"name":"k3s","count":1,"key_expires_s":,"units":{"failed":[],"revision":'
    b'{"v":1,"node":"","session":"","seq":1,"boot_id":"","interval_s":10.0,"lag_s":0.0,"system":{"cores":4,"load1":0.1,'
    b'"load5":0.1,"load15":0.1,"uptime_s":1,"runnable":1,"blocked":0,"active_mean":0.0,"cpu_user":0.0,"cpu_system":0.0,'
    b'"cpu_iowait":0.0,"cpu_steal":0.0,"cpu_idle":0.9,"memory_bytes":1,"memory_available_bytes":1,"oom_kills":0,'
    b'"disks":[{"mount":"/","used":0.1,"free_bytes":1,"inodes_used":0.0,"errors":0}],"disk_io":[{"device":"mmcblk0",'
    b'"busy":0.0,"read_bps":0.0,"write_bps":0.0,"await_s":0.00}],"net_io":[{"interface":"tailscale0","received_bps":1,'
    b'"sent_bps":1},{"interface":"eth0","received_bps":1,"sent_bps":1}],"net_errors":0,"net_drops":0,'
    b'"tcp_retransmits":0,"tcp_segments":1,"processes":[{"name":"tailscaled","count":1,"cpu":0.0,"rss_bytes":1}],'
    b'"conntrack_used":0.0,"omitted_mounts":0},"links":[{"peer":"","path":"overlay","state":"up","since_s":1,'
    b'"rtt_s":0.0,"jitter_s":0.00,"loss_10s":0.0,"loss_60s":0.0,"proven_s":1,"peer_state":"up","relay":"direct",'
    b'"current":true,"sent":1,"heard":1,"every_s":18.0,"transport":"direct"}],"tailscale":{"backend_state":"Running",'
    b'"path":"overlay"},"epoch":1,"generation":1,"event_seq":1,"broker":"100.64.0.1:8883","unprotected":[],'
    b'"copies":{"support":"off"},"access":{"state":"unrestricted"},"hold_s":8.0,"samples":[[8.0,0.0,0.1],[6.0,0.0,0.1],'
    b'[4.0,0.0,0.1],[2.0,0.0,0.1]],"clock":1,"dns":true,"repair":{"refusal":"not-allowed"}}'
)
