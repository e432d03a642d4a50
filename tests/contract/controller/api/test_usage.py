"""A real controller shows a node's workloads, drives and updates, and records what the node reports late."""

from __future__ import annotations

import time

import httpx2

from contract.controller_process import TOKEN, CtlController
from vagus_lab.mosquitto import Mosquitto, MqttRecorder
from vagus_lab.offline.messages import presence, report, system
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_protocol import messages as m
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.compression import deflate

MIB = 1 << 20
ROWS = (m.UsageRow("container:web", 0.25, 400 * MIB, 0), m.UsageRow("pod:home/db", 0.01, 50 * MIB, 23_148))
USAGE = m.Usage(span_s=60, total=m.UsageRow("", 0.5, 900 * MIB, 30_000), workloads=ROWS)
UPKEEP = m.Upkeep(
    drives=(m.Drive(device="/dev/nvme0n1", model="SN570", id="1", is_healthy=True, life_used=0.03),),
    updates=m.Updates(pending=12, security=3, lists_at=1, reboot_s=0.0),
)
CHANGES = tuple(m.LateChange(age_s=30, name=name, state="dead") for name in ("backup.service", "man-db.service"))
LATE = m.LateSamples(samples=(m.LateSample(age_s=0, span_s=60, values={"load": 300}, changes=CHANGES),), usage=(USAGE,))


def test_workloads_and_upkeep_reach_every_interface(tmp_path):
    with Mosquitto() as broker, MqttRecorder(broker.port) as node:
        controller = CtlController(broker, tmp_path)
        controller.write_settings("")
        controller.start()
        url, headers = f"http://127.0.0.1:{controller.port}", {"Authorization": f"Bearer {TOKEN}"}
        client = httpx2.Client(base_url=url, headers=headers, timeout=DEFAULT_TIMEOUT_S, trust_env=False)
        sequence = iter(range(10_000))

        def get(path, **params):
            return client.get(f"/api/v1/{path}", params=params).json()

        def send(**parts):
            listed = m.Workloads(listed=(m.Workload(name="container:web", runtime="docker", state="running"),))
            message = report("a", next(sequence), system=system(), workloads=listed, interval_s=60.0, **parts)
            node.publish(topics.node("lab", "a", "report"), encode(message))

        ctl = controller.ctl
        try:
            until(controller.health, "the controller to start")
            node.publish(topics.node("lab", "a", "presence"), encode(presence("a")), retain=True)
            until(lambda: send(usage=USAGE, upkeep=UPKEEP) or get("nodes/a/usage").get("total"), "the usage")
            send(late=m.LateBatch(age_s=3600, zlib=deflate(encode(LATE))))
            [event] = until(lambda: get("events", text="reported later"), "the late event")
            assert (event["text"], event["subject"]) == ("backup.service failed (reported later)", "a")
            assert abs(time.time() - 3630 - event["at"]) < DEFAULT_TIMEOUT_S
            assert get("incidents") == []

            # The last report had neither part, and the earlier ones still hold.
            stored = get("nodes/a")["report"]
            assert (stored["upkeep"]["updates"]["pending"], stored.keys() & {"usage", "late"}) == (12, set())
            assert get("nodes/a/agent")["workloads"][0]["memory_bytes"] == 400 * MIB
            metrics = client.get("/metrics").text
            assert 'vagus_workload_cpu_cores{kind="container",node="a",site="a",workload="web"} 0.25' in metrics
            assert 'vagus_node_needs_reboot{node="a",site="a"} 1.0' in metrics
            assert 'vagus_disk_life_used_ratio{device="/dev/nvme0n1",model="SN570",node="a",site="a"} 0.03' in metrics
            assert ctl("top", "--sort", "writes").splitlines()[1].split()[:2] == ["home/db", "pod"]
            assert "2.00" in ctl("top", "a", "--at", f"{time.time() - event['at']:.0f}s")
            assert "no measurement of that time" in ctl("top", "--at", "3d")
            assert "12 (3 security)  needed" in ctl("nodes")
            assert "SN570" in ctl("why", "a")
            assert client.get("/api/v1/nodes/b/usage").status_code == 404
        finally:
            client.close()
            controller.stop()
