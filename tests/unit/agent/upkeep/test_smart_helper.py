"""Tests what the root helper takes from smartctl's output. tests/kernel runs the real program."""

from __future__ import annotations

import io
import json
import subprocess

import msgspec
import pytest

from vagus_agent.upkeep import smart_helper
from vagus_agent.upkeep.drives import DriveAnswer


def output(model, **fields):
    return {
        "smartctl": {"version": [7, 3], "exit_status": 0},
        "model_name": model,
        "serial_number": "S64ANS0T512345",
        "smart_support": {"available": True, "enabled": True},
        "smart_status": {"passed": True},
        "temperature": {"current": 38},
        "power_on_time": {"hours": 9120},
        **fields,
    }


def sata(model, *attributes, rotation_rate=0, is_known=True):
    """Each attribute is its number, its name, its normalised value and its raw value as smartctl prints it."""
    table = [
        {"id": number, "name": name, "value": value, "raw": {"value": 1 << 40, "string": raw}}
        for number, name, value, raw in attributes
    ]
    fields = {"rotation_rate": rotation_rate, "in_smartctl_database": is_known}
    return output(model, ata_smart_attributes={"revision": 1, "table": table}, **fields)


LOG = {"critical_warning": 0, "percentage_used": 7, "data_units_written": 20_000_000, "media_errors": 2}
NVME = output("Samsung SSD 980 1TB", nvme_smart_health_information_log=LOG | {"num_err_log_entries": 5311})
HDD = sata(
    "ST4000VN008-2DR166",
    (1, "Raw_Read_Error_Rate", 83, "204718344"),
    (5, "Reallocated_Sector_Ct", 100, "8 (0 1)"),
    (187, "Reported_Uncorrect", 99, "1"),
    (197, "Current_Pending_Sector", 100, "16"),
    rotation_rate=5980,
)
SSD = (
    (5, "Reallocated_Sector_Ct", 100, "0"),
    (177, "Wear_Leveling_Count", 8, "2154"),
    (241, "Total_LBAs_Written", 99, "2000000000"),
)
BRIDGE = {"string": "/dev/sda: Unknown USB bridge [0x152d:0xa583 (0x214)]", "severity": "error"}


@pytest.fixture
def ask(monkeypatch):
    """Return a function that runs the helper with a smartctl that prints `printed`."""

    def ask(printed, status=0):
        def run(command, **_):
            assert "--nocheck=standby,3" in command
            assert not any(option.startswith(("-d", "--device")) for option in command)
            return subprocess.CompletedProcess(command, status, json.dumps(printed).encode())

        monkeypatch.setattr(subprocess, "run", run)
        answer = msgspec.convert(smart_helper.answer("/dev/sda"), DriveAnswer)
        return {name: value for name, value in msgspec.structs.asdict(answer).items() if value not in (None, "")}

    return ask


@pytest.mark.parametrize(
    ("printed", "figures"),
    [
        (NVME, {"life_used": 0.07, "written_bytes": 10_240_000_000_000, "media_errors": 2}),
        (HDD, {"bad_sectors": 24, "media_errors": 1}),
        (sata("Samsung SSD 860 EVO", *SSD), {"bad_sectors": 0, "life_used": 0.92, "written_bytes": 1_024_000_000_000}),
        (sata("SSD 128GB", *SSD, is_known=False), {"bad_sectors": 0}),
    ],
    ids=["nvme", "hdd", "known-ssd", "unknown-ssd"],
)
# The other statuses mean that an optional command has failed, and that the drive has logged errors in the past.
@pytest.mark.parametrize("status", [0, 4, 96])
def test_good_drive_has_its_figures_with_any_exit_status(ask, printed, figures, status):
    answer = ask(printed, status)
    assert len(answer.pop("id")) == 8
    common = {"model": printed["model_name"], "is_healthy": True, "warnings": 0, "temperature_c": 38, "hours": 9120}
    assert answer == common | figures


def test_failed_health_test_and_warnings_are_passed_on(ask):
    failed = {"smart_status": {"passed": False}}
    assert ask(HDD | failed, 8)["is_healthy"] is False
    assert ask(NVME | failed | {"nvme_smart_health_information_log": LOG | {"critical_warning": 4}}, 8)["warnings"] == 4


@pytest.mark.parametrize(
    ("value", "raw", "used"), [(95, "95", 0.05), (1, "99", 0.01), (97, "0", 0.03), (4, "4", 0.96), (4, "4294967", 0.96)]
)
def test_new_ssd_that_counts_its_life_up_is_not_worn(ask, value, raw, used):
    assert ask(sata("KINGSTON SA400S37240G", (231, "SSD_Life_Left", value, raw)))["life_used"] == used


@pytest.mark.parametrize(
    ("printed", "status", "gap"),
    [
        ({"smartctl": {"messages": [BRIDGE]}}, 1, "unknown-bridge"),
        ({"smartctl": {"messages": [{"string": "Device is in STANDBY mode, exit(3)"}]}}, 3, "idle"),
        ({"smartctl": {"messages": [{"string": "Smartctl open device: /dev/sda failed"}]}}, 2, "no-data"),
        (output("", smart_support={"available": False}, temperature={"current": 0}), 4, "no-data"),
        ("not an object", 0, "no-data"),
    ],
)
def test_drive_without_data_has_only_the_reason(ask, printed, status, gap):
    assert ask(printed, status) == {"gap": gap, "warnings": 0}


def test_missing_smartctl_is_named(monkeypatch, tmp_path):
    monkeypatch.setattr(smart_helper, "_SMARTCTL", str(tmp_path / "smartctl"))
    assert smart_helper.answer("/dev/sda") == {"gap": "no-smartctl"}


@pytest.mark.parametrize("line", [b"", b"sda", b"sda1\n", b"../sda\n", b"sda -d sat\n", b"--scan\n"])
def test_request_must_be_the_name_of_a_drive(monkeypatch, line):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(line)))
    monkeypatch.setattr(smart_helper, "answer", pytest.fail)
    with pytest.raises(SystemExit, match="expected the name of a drive"):
        smart_helper.main()
