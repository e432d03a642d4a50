"""The command groups, examples and closing paragraphs of vagusctl's help pages."""

from __future__ import annotations

from typing import Final

COMMAND_GROUPS: Final = {
    "See what is happening": ("status", "watch", "nodes", "top", "checks", "links", "quorum", "why", "events"),
    "Handle incidents": ("incidents", "incident", "ack", "note", "resolve", "health", "repair"),
    "Silence notifications": ("silences", "mute", "unmute", "windows"),
    "Move traffic": ("switchover", "failback", "approve", "plans", "pause", "resume"),
    "Prepare for a failure": ("survival", "may-reboot", "kubernetes", "drill", "drills"),
    "Set up and maintain": ("notify", "heartbeat", "thresholds", "settings", "users", "tokens", "upgrade"),
}

# Maps a command to its examples, each a purpose and the arguments of vagusctl. "" is the main page.
EXAMPLES: Final[dict[str, tuple[tuple[str, str], ...]]] = {
    "": (
        ("Is anything wrong, and do I have to act?", "status"),
        ("Why is the traffic between two nodes on the backup?", "why berlin--tokyo"),
        ("Add a node", "nodes add tokyo --site tokyo"),
        ("Test the failover of one pair", "drill berlin--tokyo"),
        ("Get no alerts while you unplug a node", "mute tokyo --for 1h"),
    ),
    "why": (
        ("Why is this pair on the backup, and when does it move back?", "why berlin--tokyo"),
        ("What is wrong with this node?", "why tokyo"),
    ),
    "top": (
        ("What kept this node busy at three?", "top tokyo --at 03:00"),
        ("Who writes to the SD cards?", "top --sort writes"),
    ),
    "events": (
        ("What happened to this node lately?", "events tokyo -n 10"),
        ("What happened last night?", "events --since 12h"),
    ),
    "incidents": (
        ("Which incidents has this node had?", "incidents tokyo --all"),
        ("What went wrong last night?", "incidents --since 22:00 --until 07:00"),
    ),
    "mute": (("Unplug a node", "mute tokyo --for 1h"), ("Replace a router", "mute --site tokyo --for 4h")),
    "note": (("Tell the others what you know", "note 12 'The provider is repairing the line'"),),
    "resolve": (("Close an incident that needs no more work", "resolve 12 --note 'The node is retired'"),),
    "repair": (("Restart a tailscaled that hangs", "repair tokyo"),),
    "switchover": (
        ("Move one pair to the backup", "switchover berlin--tokyo --to backup"),
        ("See what moving a whole site would do", "switchover --site tokyo --to backup --dry-run"),
        ("Fail back every pair", "switchover --fleet --home"),
    ),
    "failback": (("Move a pair back without waiting", "failback berlin--tokyo"),),
    "drill": (("Test one pair", "drill berlin--tokyo"), ("Test all pairs, one after the other", "drill --fleet")),
    "may-reboot": (("Wait until a node can be spared", "may-reboot tokyo --wait"),),
    "pause": (("Leave a site's traffic alone for an hour", "pause --site tokyo --for 1h --reason 'new router'"),),
    "resume": (("End every pause", "resume --all"),),
    "nodes": (("List the nodes", "nodes"), ("Add a node", "nodes add tokyo --site tokyo")),
    "nodes add": (
        ("Add a node behind a home router", "nodes add tokyo --site tokyo"),
        ("Get a new line after replacing the node's SD card", "nodes add tokyo --again"),
    ),
    "checks": (("List the checks", "checks"), ("Check a web server", "checks add Photos https://photos.example.org")),
    "checks add": (
        ("Check a web server", "checks add Photos https://photos.example.org"),
        ("Check a router from a node in its network", "checks add Router 192.168.1.1:53 --node tokyo"),
    ),
    "checks change": (("Put a check on the public status page", "checks change Photos --public"),),
    "notify": (("Add a channel", "notify add phone"), ("Check that messages arrive", "notify test phone")),
    "notify add": (
        ("Add a channel that receives every incident", "notify add phone"),
        ("Add a channel for one site", "notify add family --site tokyo"),
    ),
    "notify change": (("Set quiet hours", "notify change phone --quiet '* 23:00-07:00 Europe/Berlin'"),),
    "heartbeat set": (("Call the monitor once a minute", "heartbeat set --every 1m"),),
    "windows add": (
        ("Every Sunday night, for one site", "windows add 'sun 02:00-04:00' --site tokyo --reason updates"),
        ("Every night, for a service's backup", "windows add 'daily 02:55-03:20' --check Cloud --reason backup"),
        ("Once, for the whole fleet", "windows add '2030-12-24 22:00-02:00' --reason 'new switch'"),
    ),
    "health ignore": (("Ignore a disk that is often unplugged", "health ignore missing-mount:/mnt/usb --node tokyo"),),
    "health require": (("Report k3s even if it was stopped on purpose", "health require k3s.service"),),
    "thresholds change": (
        ("Let one node run hotter", "thresholds change --node tokyo --temperature 85"),
        ("Undo that", "thresholds change --node tokyo --temperature default"),
    ),
    "thresholds set": (("Remove all thresholds of one node", "thresholds set --node tokyo"),),
    "users add": (("Add a user who can give commands", "users add ines --role operator"),),
    "tokens create": (("Create a read-only token for Prometheus", "tokens create prometheus --expires 90d"),),
    "upgrade": (("See which nodes would be upgraded", "upgrade --dry-run"), ("Upgrade one node", "upgrade tokyo")),
}

FOOTER: Final = (
    "Run `vagusctl COMMAND --help` for a command's options and examples.",
    "Exit status: 0 success, 1 refused or failed, 2 usage error, 3 controller unreachable, 4 missing token or "
    "permission, 130 interrupted by Ctrl-C.",
)
