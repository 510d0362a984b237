// The time range of charts.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Usage } from '../../src/api/schema';
import { timeRange } from '../../src/model/time-range';

const HOUR = 3_600_000;
const NOW = Date.parse('2026-05-05T12:00:00Z');
const hoursAgo = (...ages: number[]): Usage[] =>
  ages.map((age) => ({ time: new Date(NOW - age * HOUR).toISOString() }));

test('a range ends now, and has only its own measurements', () => {
  assert.deepEqual(timeRange(hoursAgo(0.5, 7, 3), 6, NOW), {
    hours: 6,
    start: NOW - 6 * HOUR,
    end: NOW,
    points: hoursAgo(3, 0.5),
  });
  assert.deepEqual(timeRange(hoursAgo(3), 1, NOW).points, []);
});

test('without a choice, it is the shortest range with all measurements', () => {
  const chosen = (...ages: number[]): number => timeRange(hoursAgo(...ages), Number.NaN, NOW).hours;
  assert.deepEqual([chosen(), chosen(0.5), chosen(0, 2), chosen(7), chosen(24.1)], [1, 1, 6, 24, 24]);
});

test('a slow clock in the browser hides no measurement', () => {
  assert.equal(timeRange(hoursAgo(-2), 1, NOW).end, NOW + 2 * HOUR);
});
