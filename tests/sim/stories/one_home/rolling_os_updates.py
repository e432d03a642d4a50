"""A script reboots each Pi for updates as soon as `vagusctl may-reboot` allows it. k3s stops early and starts late."""

from sim.stories.long_story import LongStory
from vagus_controller.core.survival.reboot_gate import RebootGate


def play(story: LongStory) -> None:
    for node, following in (("pi4", "pi2"), ("pi2", "pi3"), ("pi3", "pi1"), ("pi1", "pi2")):
        assert may_reboot(story, node)
        k3s = story.begin(f"k3s stops on {node}.", "etcd-upgrade", node)
        story.wait(40)
        away = [story.begin(f"{node} reboots.", "reboot", node)]
        if node == story.layout.host:
            away.append(story.begin("", "controller-stop"))
        story.wait(60)
        story.end(f"{node} has booted.", *away)
        story.wait(30)
        may_reboot(story, following)
        story.wait(90)
        story.end(f"k3s runs on {node}.", k3s)
        story.wait(10)


def may_reboot(story: LongStory, node: str) -> bool:
    gate = RebootGate(story.engine, node, story.clocks[0], "127.0.0.1:8883")
    while (view := gate.answer(story.clocks[0])) and gate.is_waiting:
        story.wait(2)
    story.tell(
        " ".join(
            (f"May {node} reboot? {view.answer.capitalize()}.", *(each.text for each in view.reasons), *view.notes)
        )
    )
    return view.answer == "yes"
