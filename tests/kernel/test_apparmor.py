"""Runs the broker's unit under an enforced AppArmor profile that, like Ubuntu's, knows only Debian's folders."""

from __future__ import annotations

import shlex
from pathlib import Path

from kernel.machine import VirtualMachine, booted
from vagus_install import bundle, mosquitto

PROFILE = """\
abi <abi/3.0>,
include <tunables/global>
profile mosquitto /usr/sbin/mosquitto {
  include <abstractions/base>
  include <abstractions/nameservice>
  /usr/sbin/mosquitto mr,
  /etc/{hosts.allow,hosts.deny,mosquitto/**} r,
  /{run,var/lib,var/log}/mosquitto/* rwk,
  /run/systemd/notify w,
  include if exists <local/mosquitto>
}"""
LOCAL, OWN_RULE = "/etc/apparmor.d/local/mosquitto", "/srv/mqtt/** r,"
DATABASE = "/var/lib/vagus-broker/mosquitto.db"
LISTENS = "ss -Hltn sport 8883 | grep -q ."


def run_installer(machine: VirtualMachine, **task: object) -> None:
    """Run the script that Ansible runs on a broker's host."""
    script = bundle.build_script("playbook", {"role": "broker", "check": False, "shipped": {}, **task})
    # The script is too long for one command line.
    machine.run(": >/root/install.py")
    for start in range(0, len(script), 50_000):
        machine.run(f"printf %s {shlex.quote(script[start : start + 50_000])} >>/root/install.py")
    assert '"notes": []' in machine.run("python3 /root/install.py")


def wait_for(machine: VirtualMachine, condition: str) -> None:
    machine.run(f"for _ in $(seq 120); do if {condition}; then exit; fi; sleep 1; done; journalctl -n 40; false")


def test_confined_broker_works_after_installing_and_upgrading_and_uninstalling_undoes_it(tmp_path: Path) -> None:
    with booted(tmp_path) as machine:
        machine.write("/etc/apparmor.d/mosquitto", PROFILE)
        machine.write(LOCAL, OWN_RULE)
        machine.run("apparmor_parser -r /etc/apparmor.d/mosquitto")
        machine.run("openssl req -x509 -newkey ed25519 -nodes -subj /CN=broker -keyout /root/key -out /root/cert")
        broker = {
            "settings": mosquitto.settings(),
            "unit": mosquitto.unit(memory="256M", connections=2000),
            "acl": mosquitto.acl("home"),
            "passwords": mosquitto.password_line("pi", "secret"),
            "key": machine.run("cat /root/key"),
            "certificate": machine.run("cat /root/cert"),
        }
        run_installer(machine, state="present", description=broker)
        wait_for(machine, LISTENS)
        assert "mosquitto (enforce)" in machine.run("cat /proc/$(pidof mosquitto)/attr/current")
        machine.run("openssl s_client -connect 127.0.0.1:8883 -CAfile /root/cert -verify_return_error </dev/null")

        machine.run(f"systemctl stop vagus-broker && test -s {DATABASE} && seq 100 >{DATABASE}")
        machine.run(f"systemctl start vagus-broker && test -s {DATABASE}.damaged")
        wait_for(machine, LISTENS)

        # An earlier release wrote no rules. install-release adds them by running the module.
        machine.write(LOCAL, OWN_RULE)
        machine.run("apparmor_parser -r /etc/apparmor.d/mosquitto && systemctl restart vagus-broker")
        wait_for(machine, "journalctl -u vagus-broker | grep -q Error.*mosquitto.conf")
        assert machine.run("cd /opt/vagus/current/bin && python3 -m vagus_install.apparmor") == ""
        wait_for(machine, LISTENS)

        run_installer(machine, state="absent")
        assert machine.run(f"cat {LOCAL}") == f"{OWN_RULE}\n"
        machine.write("/etc/vagus/broker/mosquitto.conf", "unknown_setting")
        assert "Unable to open config file" in machine.run("! mosquitto -c /etc/vagus/broker/mosquitto.conf")
