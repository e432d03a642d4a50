"""Keeps the delivery status of the channels and the heartbeat across restarts, upgrades and rollbacks."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from vagus_controller.history.store import HistoryStore
from vagus_controller.notify.delivery_record import DeliveryRecord
from vagus_controller.notify.dispatcher import Dispatcher
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_protocol.json_text import from_json

log = logging.getLogger("vagus.notify")

_STATE_KEY: Final = "deliveries"
_UNDELIVERED: Final = "it has not accepted the notifications from before the restart yet"


class _DeliveryStatus(msgspec.Struct, frozen=True):
    at: float = 0.0
    channels: dict[str, DeliveryRecord] = {}
    heartbeat: DeliveryRecord = DeliveryRecord()


class SavedDeliveries:
    def __init__(
        self, store: HistoryStore, dispatcher: Dispatcher, heartbeat: HeartbeatSender, clock: Callable[[], float]
    ) -> None:
        self._store = store
        self._dispatcher = dispatcher
        self._heartbeat = heartbeat
        self._clock = clock
        self._saved_outline: object = None

    def restore(self, url_set_at: Mapping[str, float]) -> None:
        """Restore the status. Call this after the unsent notifications are queued again, and before delivery starts.

        `url_set_at` maps each channel to the Unix time at which it got its URL, or to 0 if that is unknown.
        """
        saved = _DeliveryStatus()
        records: dict[str, DeliveryRecord] = {}
        try:
            saved = from_json(self._store.load_state(_STATE_KEY) or b"{}", _DeliveryStatus)
            records = dict(saved.channels)
            records |= {name: DeliveryRecord() for name, at in url_set_at.items() if at > saved.at}
        except msgspec.MsgspecError as error:
            log.error("the saved delivery status is corrupt (%s): the next notification will show it", error)
        for notification in self._dispatcher.unsent():
            record = records.get(notification.channel, DeliveryRecord())
            if not record.failure and (notification.at or 0.0) > saved.at:
                records[notification.channel] = record.after(_UNDELIVERED, self._clock())
        self._dispatcher.restore(records)
        self._heartbeat.restore(saved.heartbeat)

    def save_if_changed(self) -> None:
        """Save a delivery or a change of state. To spare an SD card, do not save every heartbeat or failed retry."""
        if self._outline() != self._saved_outline:
            self.save()

    def save(self) -> None:
        self._saved_outline = self._outline()
        saved = _DeliveryStatus(self._clock(), self._dispatcher.records(), self._heartbeat.record)
        self._store.save_state(_STATE_KEY, msgspec.json.encode(saved))

    def _outline(self) -> object:
        heartbeat = self._heartbeat.record
        channels = {
            name: (each.url_tag, each.sent, not each.failure) for name, each in self._dispatcher.records().items()
        }
        return channels, heartbeat.url_tag, not heartbeat.sent, not heartbeat.failure
