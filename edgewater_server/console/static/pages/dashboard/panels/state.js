// The panel with a lamp for the current state of each device, and a timeline of its states.

import { formatDuration } from "../../../shared/numbers.js";
import { html } from "../../../shared/preact.js";
import { Age, deviceLink, safeText } from "../../../shared/text.js";
import { formatDateAndTime } from "../../../shared/time.js";
import { describeAlarm } from "../../../shared/value_tiles.js";
import { Body, emptyNote } from "./body.js";
import { buildSegments, nameState } from "./timeline.js";

/** @import { Segment } from "./timeline.js" */

const COLOURS = 6;
const LISTED_STATES_MAX = 12;
const OFF_STATES = ["off", "false"];

/**
 * Return the style of each state. In alphabetical order, a state keeps its colour while the range moves.
 * @param {string[]} states
 */
function assignStyles(states) {
  const names = [...new Set(states)].sort();
  const lit = names.filter((name) => !OFF_STATES.includes(name.toLowerCase()));
  const getColour = (/** @type {string} */ name) =>
    lit.includes(name) ? `line-${(lit.indexOf(name) % COLOURS) + 1}` : "edge";
  return new Map(names.map((name) => [name, { color: `var(--${getColour(name)})` }]));
}

/** @param {Segment} segment */
function describeSegment({ from, to, state, kind }) {
  const words = { measured: state, mixed: "changing", held: `last reported ${state}` };
  return `${words[kind]}: ${formatDateAndTime(from)}, for ${formatDuration(to - from)}`;
}

/** @param {{ segments: Segment[], grid: Api.Grid, styles: Map<string, object> }} props */
function Timeline({ segments, grid, styles }) {
  const toPercent = (/** @type {number} */ seconds) => `${(100 * seconds) / (grid.to - grid.from)}%`;
  const parts = segments.map((segment) => {
    const place = { left: toPercent(segment.from - grid.from), width: toPercent(segment.to - segment.from) };
    const style = { ...place, ...(segment.kind !== "mixed" && styles.get(segment.state)) };
    return html`<span class=${segment.kind} style=${style} title=${describeSegment(segment)} />`;
  });
  const summary = segments.slice(-LISTED_STATES_MAX).map(describeSegment).join("; ") || "No state in this time range";
  return html`<div class="timeline" role="img" aria-label=${summary}>${parts}</div>`;
}

/**
 * A state that was last reported long before the range has no bucket, but it still holds.
 * @param {Api.CurrentValue} item
 * @param {Api.Grid} grid
 * @returns {Api.StateBucket[]}
 */
function getBuckets({ timeline = [], value, at }, { from, step }) {
  return !timeline.length && at != null && at < from ? [{ at: from - step, state: value, is_mixed: false }] : timeline;
}

/** @param {{ result: Api.ValuesResult }} props */
export function StatePanel({ result }) {
  const { values, more, urgent, note } = result;
  const allValues = values.flatMap((item) => [item.value, ...(item.timeline ?? []).map(({ state }) => state)]);
  const isSwitch = allValues.every((value) => value === 0 || value === 1);
  const styles = assignStyles(allValues.map((value) => nameState(value, isSwitch)));
  const known = { ...result, to: Math.min(result.to, result.at) };
  const timelines = values.map((item) => buildSegments(getBuckets(item, result), known, isSwitch));
  const kinds = new Set(timelines.flat().map(({ kind }) => kind));

  const rows = values.map((item, index) => {
    const state = nameState(item.value, isSwitch);
    const isOff = OFF_STATES.includes(state.toLowerCase());
    return html`
      <li key=${item.device}>
        <p><span class="lamp ${isOff ? "off" : ""}" style=${styles.get(state)} /><strong>${safeText(state)}</strong></p>
        <p class="about">${deviceLink(item.device, item.label)}<${Age} at=${item.at} />${describeAlarm(item)}</p>
        <${Timeline} segments=${timelines[index]} grid=${result} styles=${styles} />
      </li>
    `;
  });
  const keys = [...styles]
    .slice(0, LISTED_STATES_MAX)
    .map(([state, style]) => html`<li><span class="swatch" style=${style} />${safeText(state)}</li>`);
  const content = html`
    <ul class="state-rows rows">${rows}</ul>
    <ul class="legend">
      ${keys}
      ${kinds.has("mixed") && html`<li><span class="swatch mixed" />changing</li>`}
      ${kinds.has("held") && html`<li>pale: no report</li>`}
      <li class="end">${formatDateAndTime(result.from)} to ${formatDateAndTime(result.to)}</li>
    </ul>
  `;
  return html`
    <${Body} source=${result} leftOut=${more} urgent=${urgent} shown=${values.length} notes=${[note]}>
      ${rows.length ? content : emptyNote("No value yet")}
    <//>
  `;
}
