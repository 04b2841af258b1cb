import assert from "node:assert/strict";
import { test } from "node:test";
import { chooseTicks } from "../../edgewater_server/console/static/pages/dashboard/panels/bar_scale.js";
import { formatQuantity } from "../../edgewater_server/console/static/shared/numbers.js";
import { getStateColour } from "../../edgewater_server/console/static/shared/state_colours.js";

test("a common word has its colour in any spelling, unless the user has chosen another", () => {
  assert.equal(getStateColour("Running"), "var(--state-green)");
  assert.equal(getStateColour("E-STOP"), "var(--state-red)");
  assert.equal(getStateColour("STOP", { stop: "red" }), "var(--state-red)");
  assert.equal(getStateColour(1, { on: "green" }), "var(--state-green)");
});

test("other states look neither good nor bad, and the first fifteen codes all differ", () => {
  for (const state of ["NO FAULT", "not running", "constructor", "__proto__", "", "red", -1, 1.5, 1e30]) {
    assert.match(getStateColour(state), /--state-(teal|pink|brown|purple|blue)\)/);
  }
  assert.equal(new Set(Array.from({ length: 15 }, (_, code) => getStateColour(code))).size, 15);
});

test("the scale of bars has round steps and covers zero and all numbers", () => {
  assert.deepEqual(chooseTicks([100, 3]), [0, 25, 50, 75, 100]);
  assert.deepEqual(chooseTicks([-12, 61]), [-20, 0, 20, 40, 60, 80]);
  assert.deepEqual(chooseTicks([-3]), [-3, -2, -1, 0]);
  assert.deepEqual(chooseTicks([0]), [0, 1]);
});

test("an amount of money has cents, and a small price keeps its digits", () => {
  assert.equal(formatQuantity(278.6376, "€"), "278.64");
  assert.equal(formatQuantity(278.6376, "kWh"), "278.6");
  assert.equal(formatQuantity(0.004, "€"), "0.004");
});
