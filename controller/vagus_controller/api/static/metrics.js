// The metric registry (vagus_protocol/metrics.py) and the tables of labels, which the controller writes into the head of every page.

import { ABSENT } from './format.js';

export const {
  sensors: SENSORS,
  limits: LIMITS,
  subjects: SUBJECTS,
  clusterNotes: CLUSTER_NOTES,
  driveGaps: DRIVE_GAPS,
  runResults: RUN_RESULTS,
  timerStates: TIMER_STATES,
  updateGaps: UPDATE_GAPS,
} = JSON.parse(document.querySelector('meta[name="metrics"]')?.getAttribute('content') ?? '');

/** @param {number | null | undefined} value @param {string} symbol */
export const withUnit = (value, symbol) =>
  value == null ? ABSENT : `${Number(value.toPrecision(6))} ${symbol}`.trim();

/** @param {{symbol: string, step: number}} sensor @param {number | null | undefined} value */
export const reading = ({ symbol, step }, value) =>
  withUnit(value == null ? null : Math.round(value / step) * step, symbol);
