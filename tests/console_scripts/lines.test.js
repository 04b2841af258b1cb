import assert from "node:assert/strict";
import { test } from "node:test";
import { buildSegments } from "../../edgewater_server/console/static/pages/dashboard/panels/timeline.js";
import {
  alignLines,
  findRuns,
  getValueAt,
  lineFromBuckets,
  lineFromPoints,
} from "../../edgewater_server/console/static/shared/lines.js";

const line = (at) => ({ at, mean: at.map((time) => time * 10), style: 0 });

test("a pause of more than three usual intervals is a gap", () => {
  assert.deepEqual(findRuns([0, 1, 2, 5, 6, 20]), [
    { first: 0, last: 4 },
    { first: 5, last: 5 },
  ]);
  assert.deepEqual(
    [2.4, 10, 20, 21].map((time) => getValueAt(line([0, 1, 2, 3, 20]), time)),
    [20, null, 200, null],
  );
});

test("a sparse line is drawn across the times of a dense one, and a gap is not", () => {
  const { times, columns } = alignLines([line([0, 1, 2, 9]), line([0, 4, 8])]);
  assert.deepEqual(times, [0, 1, 2, 4, 5.5, 8, 9]);
  assert.deepEqual(columns[0], [0, 10, 20, null, null, null, 90]);
  assert.deepEqual(columns[1], [0, undefined, undefined, 40, undefined, 80, null]);
});

test("a bucket that starts before the chart is drawn at its edge", () => {
  const buckets = { at: [0, 60], count: [2, 1], sum: [3, null], min: [1, 1], max: [2, null] };
  assert.deepEqual(lineFromBuckets(buckets, 30, 0), { at: [30], mean: [1.5], min: [1], max: [2], style: 0 });
});

test("rows with the same time all lie within the band", () => {
  assert.deepEqual(
    lineFromPoints(
      [
        [0, 1],
        [0, 5],
        [9, 2],
      ],
      0,
    ),
    { at: [0, 9], mean: [3, 2], min: [1, 2], max: [5, 2], style: 0 },
  );
});

test("a timeline tells measured states from changing ones and from those that are only the last known", () => {
  const buckets = [
    [-60, 1],
    [0, 1],
    [60, 0, true],
    [120, 0],
    [900, 1],
  ].map(([at, state, isMixed]) => ({ at, state, is_mixed: isMixed }));
  const segments = buildSegments(buckets, { from: 0, to: 1000, step: 60 }, true);
  assert.deepEqual(
    segments.map(({ from, to, state, kind }) => `${from}-${to} ${state} ${kind}`),
    ["0-60 on measured", "60-120 off mixed", "120-180 off measured", "180-900 off held", "900-1000 on measured"],
  );
});
