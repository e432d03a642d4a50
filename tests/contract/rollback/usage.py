"""Uses every changing route of the API, with every field. Add each new route or field here.

Give a field a value other than its default, and leave the result in place, so that the previous release has to read it.
"""

from __future__ import annotations

from typing import Any, Final

import httpx2

from contract.rollback.api_recorder import ApiRecorder
from contract.rollback.scripted_nodes import SITES, ScriptedNodes
from contract.stored.record import sign_in
from contract.webhook_receiver import WebhookReceiver
from vagus_controller.api.auth import PAGE_HEADER, SESSION_COOKIE
from vagus_faults.specs import SPECS
from vagus_lab.polling import until
from vagus_protocol import messages as m
from vagus_protocol.metrics import LIMITS

USER: Final = ("ben", "the second password of ben")
_DAY_S: Final = 86_400


def join_nodes(api: ApiRecorder, nodes: ScriptedNodes) -> None:
    for name, site in SITES.items():
        nodes.claim(name, api.send("POST", "/joining", name=name, site=site, endpoint=f"{name}.example:51820")["line"])
    nodes.start(api.get("/joining")["nodes"])
    api.send("POST", "/joining", name="c", again=True, monitored=False, allow_upgrades=True, frugal=False)
    api.send("POST", "/joining/b/failover", enabled=True)
    for name in ("invited", "gone", "Old card"):
        api.send("POST", "/joining", name=name, site=SITES["c"])
    api.send("PATCH", "/nodes/invited", label="Küche", site=SITES["c"], frugal=False)
    api.send("PATCH", "/nodes/old-card", label="")
    api.send("POST", "/join-lines", count=5, expires_in_s=_DAY_S, site="home", allow_upgrades=True, frugal=True)
    api.send("DELETE", f"/join-lines/{api.send('POST', '/join-lines', count=1)['id']}")
    until(lambda: len(api.get("/links")) == len(SITES), "all pairs are known")
    api.send("POST", "/peers", every_pair=False)
    api.send("DELETE", "/guide")


def replace_node(api: ApiRecorder) -> None:
    """The controller then restarts."""
    api.send("PUT", "/health-rules", scope="node", target="old-card", name="/mnt/old", action="ignore")
    api.send("POST", "/nodes/old-card/replace", by="c")


def remove_node(api: ApiRecorder) -> None:
    """Remove a node that has rules. The controller then restarts."""
    api.send("PUT", "/health-rules", scope="node", target="gone", name="power", action="ignore")
    api.send("POST", "/mutes", scope="node", target="gone", for_s=_DAY_S)
    api.send("DELETE", "/joining/gone")


def add_accounts(api: ApiRecorder) -> dict[str, str]:
    """Return the secrets of a session and of an API token."""
    first_password = "the first password of ben"
    for name in ("ann", USER[0]):
        api.send("POST", "/users", name=name, role="viewer", password="a password for everyone")
    api.send("DELETE", "/users/ann")
    api.send("PUT", f"/users/{USER[0]}", role="operator", password=first_password)
    page = {"Cookie": f"{SESSION_COOKIE}={sign_in(api.url, USER[0], first_password)}", PAGE_HEADER: "1"}
    api.send("POST", "/me/password", page, old=first_password, new=USER[1])
    sign_in(api.url, *USER)
    api.send("DELETE", f"/sessions/{api.send('GET', '/sessions', page)[-1]['id']}")
    api.send("DELETE", f"/tokens/{api.send('POST', '/tokens', name='revoked')['token']['id']}")
    token = api.send("POST", "/tokens", name="deploy", role="operator", expires_in_s=_DAY_S)["secret"]
    return {"session": page["Cookie"], "token": token}


def add_channels(api: ApiRecorder, webhook: WebhookReceiver, monitor: WebhookReceiver) -> None:
    filters = {
        "url": monitor.url,
        "severities": ["unknown", "warning", "critical"],
        "kinds": ["controller", "liveness", "link", "load", "quorum", "stuck", "machine"],
        "sites": ["Zürich"],
        "quiet": ["mon-fri 22:00-06:00 Europe/Berlin"],
        "quiet_severities": ["warning", "critical"],
        "wait_s": 120,
        "repeat_s": 600,
        "recovery": False,
    }
    api.send("POST", "/notifications", name="ops", url=webhook.url, wait_s=0)
    api.send("POST", "/notifications", name="added", **filters)
    for name in ("changed", "removed"):
        api.send("POST", "/notifications", name=name, url=webhook.url)
    api.send("PUT", "/notifications/changed", **filters)
    api.send("DELETE", "/notifications/removed")
    assert api.send("POST", "/notifications/test", channel="changed")["delivered"]
    api.send("PUT", "/heartbeat", url=monitor.http_url)
    api.send("DELETE", "/heartbeat")
    api.send("PUT", "/heartbeat", url=monitor.http_url, interval_s=45)
    api.send("POST", "/heartbeat/test")


def add_rules(api: ApiRecorder) -> None:
    api.send("PUT", "/thresholds", scope="node", target="c", **{limit.key: limit.highest for limit in LIMITS})
    api.send("PATCH", "/thresholds", scope="site", target="home", limits={"disk_used": 0.8})
    for name in (
        "old-*.service",
        "/mnt/usb",
        "low-disk-space:/",
        *sorted({spec.fixed_subject for spec in SPECS if spec.fixed_subject}),
    ):
        api.send("PUT", "/health-rules", scope="node", target="c", name=name, action="ignore")
    api.send("PUT", "/health-rules", scope="site", target="Zürich", name="k3s.service", action="require")
    api.send("POST", "/windows", at="2090-12-24 02:00-04:00 Asia/Tokyo", reason="café ☕", scope="node", target="c")
    window = api.send("POST", "/windows", at="2090-12-25 02:00-04:00", reason="removed, and then restored")
    version = api.get("/settings/versions")[0]["number"]
    api.send("DELETE", f"/windows/{window['id']}")
    api.send("POST", "/settings/restore", version=version, newest=version + 1)
    for scope, target in (("node", "a"), ("site", "home")):
        api.send("POST", "/mutes", scope=scope, target=target, for_s=_DAY_S)
        api.send("DELETE", f"/mutes?{scope}={target}")
    api.send("POST", "/mutes", scope="node", target="c", for_s=_DAY_S)


def add_checks(api: ApiRecorder) -> None:
    fields = {"target": "https://nas.example/?key=1", "node": "a", "accept_self_signed": True, "status": 401}
    fields |= {"text": "Sign in", "timeout_s": 20, "certificate": "a" * 64}
    assert api.send("POST", "/check-trials", name="NAS", **fields)["ok"]
    for name in ("NAS", "changed", "removed"):
        api.send("POST", "/checks", name=name, public=True, critical=True, **fields)
    api.send(
        "PATCH", "/checks/changed", name="Küche", public=False, critical=False, mute_s=_DAY_S, **fields | {"node": "b"}
    )
    api.send("DELETE", "/checks/removed?id=removed")
    login = {"target": "https://ann:s3cret@wiki.example/", "node": "a", "headers": ["X-Key: s3cret"]}
    wiki = api.send("POST", "/checks", name="Secret wiki", **login)
    assert api.send("POST", "/check-trials", login_of=wiki["id"], **login)["ok"]
    api.send("PATCH", f"/checks/any?id={wiki['id']}", headers=["X-Key: other"])
    job = {"interval_s": None, "schedule": "0 3 * * *", "timezone": "Europe/Berlin", "grace_s": 60}
    api.send("POST", "/checks", name="Secret job", **job)
    url = api.send("PATCH", "/checks/Secret job", new_token=True, **job)["push"]["url"]
    httpx2.get(f"{api.url}{httpx2.URL(url).path}/3").raise_for_status()


def move_traffic(api: ApiRecorder, nodes: ScriptedNodes) -> None:
    """Leave the pair a--b pinned to the backup, and the node c paused."""

    def wait_for(pair: str, path: str) -> None:
        until(lambda: api.get(f"/links/{pair}")["observed"] == [path] * 2, f"{pair} is on the {path}")

    api.send("POST", "/plans", path="backup", scope="site", target="home", dry_run=True)
    api.send("POST", "/plans", path="backup", pairs=["a--b"], reason="a new router", force=True)
    wait_for("a--b", "backup")
    api.send("POST", "/failback", pair="a--b", reason="the router works")
    wait_for("a--b", "overlay")
    api.send("POST", "/drills", scope="pair", target="a--b", reason="a rehearsal")
    api.send("POST", "/switchover", pair="a--b", path="backup", reason="another router", force=True)
    wait_for("a--b", "backup")

    stuck = m.Repair(allowed=True, attempts_left=2)
    nodes.report["c"] = {"tailscale": m.Tailscale(backend_state="Running"), "repair": stuck}
    nodes.dead = {"a--c", "b--c"}
    api.send("POST", "/pairs/a--c/approve", reason="the backup is free")
    api.send("POST", "/restarts", node="c", reason="it hangs")
    api.send("DELETE", f"/pauses/{api.send('POST', '/pauses', scope='fleet', for_s=60)['id']}")
    api.send("POST", "/pauses", scope="node", target="c", reason="a new disk", for_s=_DAY_S)


def order_upgrades(api: ApiRecorder, nodes: ScriptedNodes) -> None:
    nodes.allow_upgrades("a")
    api.send("POST", "/upgrades", node="a", id="1", action="keep")
    api.send("POST", "/upgrades/rollout", rollback=True, force="a test")
    api.send("DELETE", "/upgrades/rollout")
    api.send("DELETE", "/upgrades/waiting")
    api.send("POST", "/upgrades/waiting", nodes=["b"], version="99.0")
    api.send("DELETE", "/upgrades/steps/all")


def fill_disk(nodes: ScriptedNodes, node: str, mount: str) -> None:
    """Give the node a fault that both releases know."""
    disks = (*nodes.system[node].get("disks", ()), m.Disk(mount=mount, used=1.0, free_bytes=0))
    nodes.system[node] = nodes.system[node] | {"disks": disks}


def break_machines(nodes: ScriptedNodes) -> None:
    """Give node a an old kind of fault, and node c one that the previous release cannot read from its saved state."""
    fill_disk(nodes, "a", "/data")
    nodes.system["c"] = {"unread": (m.Unread(what="/nas", cause="hangs", since_s=90.0),)}


def answer_incidents(api: ApiRecorder) -> None:
    def incidents() -> dict[tuple[str, str], Any]:
        return {(each["cause"]["kind"], each["subject"]): each["id"] for each in api.get("/incidents")}

    until(lambda: incidents().keys() >= {("machine", "a"), ("machine", "c"), ("link", "c")}, incidents, every_s=0.2)
    ids = incidents()
    api.send("POST", f"/incidents/{ids['machine', 'a']}/acknowledge")
    api.send("POST", f"/incidents/{ids['machine', 'a']}/note", text="ordered a disk")
    api.send("POST", f"/incidents/{ids['link', 'c']}/resolve", note="the backup is enough")
