"""Tests the labels that are derived from the table of faults."""

from __future__ import annotations

from vagus_controller.core.detect.machine.label_text import SUBJECT_LABELS, fault_label


def test_label_spells_out_the_code_with_its_abbreviations() -> None:
    codes = ("worn-disk", "io-stall", "kubernetes-api-failure", "high-nvme-temperature", "from-a-newer-release")
    labels = ["Worn disk", "I/O stall", "Kubernetes API failure", "High NVMe temperature", "Fault"]
    assert list(map(fault_label, codes)) == labels


def test_subject_gets_an_article_unless_it_has_its_own_label() -> None:
    assert (SUBJECT_LABELS["clock"], SUBJECT_LABELS["cpu"]) == ("the clock", "CPU use")
