// The progress of a deployment's rollouts.

import { countOf, formatDuration, formatFixed, formatRate } from "../../shared/numbers.js";
import { html } from "../../shared/preact.js";
import { DEVICE_STATES, describeState } from "../../shared/revisions.js";
import { hiddenHeading, Table } from "../../shared/table.js";
import { mark, onPhone, safeText } from "../../shared/text.js";
import { now } from "../../shared/time.js";

/** @import { Column } from "../../shared/table.js" */

/** @type {Column<Children[]>[]} */
const COMPARISON_COLUMNS = [
  { heading: hiddenHeading("Measure"), cell: ([name]) => name },
  { heading: "Before", isNumber: true, cell: ([, before]) => before },
  { heading: "After", isNumber: true, cell: ([, , after]) => after },
];

/** @param {Api.Rollout} rollout */
function describeRollout({ revision, state, stages, stage_count: stageCount, rolled_back_to: previous }) {
  const stage = stages.length ? ` stage ${stages.length} of ${Math.max(stageCount, stages.length)}` : "";
  switch (state) {
    case "running":
      return `Rolling out revision ${revision}${stage && `,${stage}`}`;
    case "paused":
      return `Revision ${revision} is paused${stage && ` in${stage}`}`;
    case "rolled back":
      return `Revision ${revision} was rolled back${previous ? ` to revision ${previous}` : ""}`;
    default:
      return `Revision ${revision} is ${state}`;
  }
}

/** @param {{ rollout: Api.Rollout }} props */
export function RolloutState({ rollout }) {
  if (rollout.state === "complete" && rollout.reason) {
    return html`<div class="notice warn"><h3>${describeRollout(rollout)}, ${safeText(rollout.reason)}</h3></div>`;
  }
  const level = { paused: "warn", "rolled back": "bad" }[rollout.state];
  return html`
    <div class=${level ? `notice ${level}` : "lines"}>
      ${level ? html`<h3>${describeRollout(rollout)}</h3>` : html`<p>${describeRollout(rollout)}</p>`}
      ${rollout.reason && html`<p>${safeText(rollout.reason)}</p>`}
      ${rollout.failure && html`<pre>${safeText(rollout.failure)}</pre>`}
    </div>
  `;
}

/** @param {{ states: Record<string, number> }} props */
export function StatesBar({ states }) {
  const present = [...new Set([...DEVICE_STATES.keys(), ...Object.keys(states)])].filter((state) => states[state] > 0);
  if (!present.length) {
    return html`<p class="soft">No device has it.</p>`;
  }
  // No rollout can reach a device that accepts no deployments, so a complete one would never fill the bar.
  const segments = present
    .filter((state) => state !== "not accepting")
    .map((state) => html`<span class=${describeState(state).style} style=${{ flexGrow: states[state] }} />`);
  const keys = present.map((state) => {
    const { label, style } = describeState(state);
    return html`<li>${mark(style)}${formatFixed(states[state])} ${label}</li>`;
  });
  return html`
    <div class="states" aria-hidden="true">${segments}</div>
    <ul class="bar keys" aria-label="Devices by state">${keys}</ul>
  `;
}

/** @param {{ rollout: Api.Rollout }} props */
function Stages({ rollout }) {
  const describeTime = (/** @type {Api.Stage} */ { started_at: start, ended_at: end }) => {
    const duration = formatDuration(Math.round(Math.max(0, (end ?? now()) - start)));
    return end == null && rollout.state !== "complete" ? `${duration} so far` : duration;
  };
  /** @type {Column<Api.Stage>[]} */
  const columns = [
    {
      heading: "Stage",
      slot: "top-left",
      cell: (stage, index) => [onPhone("Stage "), index + 1, onPhone(`, ${countOf(stage.devices, "device")}`)],
    },
    { heading: "Devices", isNumber: true, cell: (stage) => formatFixed(stage.devices) },
    {
      heading: "Passed",
      slot: "bottom-left",
      isNumber: true,
      cell: (stage) => [formatFixed(stage.passed), onPhone(` passed, ${formatFixed(stage.failed)} failed`)],
    },
    {
      heading: "Failed",
      isNumber: true,
      cell: ({ failed }) => html`<span class=${failed ? "bad" : ""}>${formatFixed(failed)}</span>`,
    },
    { heading: "Time", slot: "top-right", isNumber: true, cell: describeTime },
  ];
  return html`<${Table} label="Stages" columns=${columns} rows=${rollout.stages} />`;
}

/**
 * Compare the revision with the previous one. The two periods differ in length, so rows are shown as a rate.
 * @param {{ before: Api.Counters, after: Api.Counters }} props
 */
function Comparison({ before, after }) {
  const describeErrors = (/** @type {Api.Counters} */ { calls, errors }) =>
    calls || errors ? `${formatFixed(errors)} in ${countOf(calls, "call")}` : "–";
  const describeRate = (/** @type {Api.Counters} */ { rows, duration_s: seconds }) =>
    formatRate(seconds ? (60 * rows) / seconds : null);
  const isWorse = after.errors > 0 && after.errors * Math.max(1, before.calls) > 2 * before.errors * after.calls;
  const rows = [
    ["Errors", describeErrors(before), html`<span class=${isWorse ? "bad" : ""}>${describeErrors(after)}</span>`],
    ["Rows/min per device", describeRate(before), describeRate(after)],
  ];
  return html`<${Table} label="Before and after" columns=${COMPARISON_COLUMNS} rows=${rows} folds=${false} />`;
}

/** @param {{ deployment: Api.Deployment }} props */
export function Figures({ deployment: { rollout, before, after } }) {
  const hasStages = rollout.stages.length > 0;
  // After a rollback, and before the first stage, the devices' counters describe another revision.
  const hasCounters = rollout.state === "complete" ? after.calls > 0 : hasStages && rollout.state !== "rolled back";
  if (!hasStages && !hasCounters) {
    return null;
  }
  return html`
    <div class="halves">
      ${hasStages && html`<${Stages} rollout=${rollout} />`}
      ${hasCounters && html`<${Comparison} before=${before} after=${after} />`}
    </div>
  `;
}
