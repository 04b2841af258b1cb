import assert from "node:assert/strict";
import { test } from "node:test";

import { addSelection, buildLine, summarizeLine } from "../../edgewater_server/console/static/shared/chart_lines.js";

const buckets = { at: [0, 60], count: [3, 1], sum: [30, 2], min: [4, 2], max: [20, 2] };
/** @type {Api.StateHistory} */
const states = {
  steps: [
    { from: 0, to: 60, durations: [[null, 20]], mean: 6, min: 4, max: 20 },
    { from: 60, to: 120, durations: [[null, 60]], mean: 2, min: 2, max: 2 },
    { from: 120, to: 180, durations: [] },
  ],
  durations: [[null, 80]],
  unknown_s: 100,
  is_numeric: true,
};

test("a line has the lowest or the highest value of each interval", () => {
  for (const values of [{ buckets }, { buckets, states }]) {
    assert.deepEqual(buildLine(values, "min", 0, 0).mean, [4, 2]);
    assert.deepEqual(buildLine(values, "max", 0, 0).mean, [20, 2]);
  }
});

test("the mean of a state is weighted by the time for which it is known", () => {
  assert.deepEqual(summarizeLine({ buckets }), { mean: 8, min: 2, max: 20, count: 4 });
  assert.deepEqual(summarizeLine({ buckets, states }), { mean: 3, min: 2, max: 20, count: 4 });
});

test("a large selection fills the chart, and counts the devices that it does not name", () => {
  const devices = Array.from({ length: 24 }, (_, index) => ({ device: `d${index}`, label: `D${index}` }));
  const counts = { count: 100, count_with_reading: 100, count_new: 100 };
  const selection = { ...counts, devices, readings: [], selectors: [], problem: "" };
  const { readings, notes } = addSelection([{ device: "room", name: "temperature" }], selection, "power");
  assert.equal(readings.length, 12);
  assert.deepEqual(notes, ["A chart has at most 12 lines. Left out: D11, D12, D13, D14, D15 and 84 more."]);
});
