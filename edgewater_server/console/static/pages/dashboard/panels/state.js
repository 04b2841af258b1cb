// The panel with a lamp for the current state of each device, and a timeline of its states.

import { formatDuration } from "../../../shared/numbers.js";
import { html } from "../../../shared/preact.js";
import {
  ALARM_STYLE,
  assignStyles,
  isAlarmState,
  isOffState,
  isUnavailable,
  nameHeldState,
} from "../../../shared/reading_kinds.js";
import { StateTimeline } from "../../../shared/state_timeline.js";
import { Age, deviceLink, safeText } from "../../../shared/text.js";
import { formatDateAndTime } from "../../../shared/time.js";
import { describeAlarm } from "../../../shared/value_tiles.js";
import { Body, emptyNote } from "./body.js";
import { ShowAll } from "./show_all.js";
import { buildSegments, nameState } from "./timeline.js";

/** @import { Segment } from "./timeline.js" */

const LISTED_STATES_MAX = 12;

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

/**
 * Return the states that need a colour. In a history, being unavailable is no state.
 * @param {Api.CurrentValue} item
 */
function listStates({ value, timeline = [], history }) {
  if (!history) {
    return [value, ...timeline.map(({ state }) => state)];
  }
  const states = history.durations.map(([state]) => state);
  return value == null || isUnavailable(value) ? states : [String(value), ...states];
}

/** @param {Api.CurrentValue} item */
function isOnOrOff(item) {
  /** @type {unknown[]} */
  const positions = item.history ? ["0", "1"] : [0, 1];
  return listStates(item).every((state) => positions.includes(state));
}

/** @param {{ result: Api.ValuesResult }} props */
export function StatePanel({ result }) {
  const { values, more, urgent, note } = result;
  const isSwitch = values.every(isOnOrOff);
  const getName = (/** @type {Api.CurrentValue} */ item, /** @type {number | string | null} */ state) =>
    item.history ? nameHeldState(state?.toString() ?? null, isSwitch) : nameState(state, isSwitch);
  const styles = assignStyles(values.flatMap((item) => listStates(item).map((state) => getName(item, state))));
  const known = { ...result, to: Math.min(result.to, result.at) };
  const timelines = values.map((item) =>
    item.history ? [] : buildSegments(getBuckets(item, result), known, isSwitch),
  );
  const kinds = new Set(timelines.flat().map(({ kind }) => kind));

  // Rules and limits differ between devices, so a state may be an alarm on only some of them.
  const stylesByRow = values.map((item) => {
    const own = new Map(styles);
    for (const state of listStates(item)) {
      if (isAlarmState(state, item)) {
        own.set(getName(item, state), ALARM_STYLE);
      }
    }
    return own;
  });
  const hasAlarms = stylesByRow.some((own) => [...own.values()].includes(ALARM_STYLE));
  const calmNames = values.flatMap((item) =>
    listStates(item)
      .filter((state) => !isAlarmState(state, item))
      .map((state) => getName(item, state)),
  );

  const rows = values.map((item, index) => {
    const own = stylesByRow[index];
    const state = item.value == null ? nameState(null, isSwitch) : getName(item, item.value);
    const isOff = isOffState(state) || !styles.has(state);
    const timeline = item.history
      ? html`<${StateTimeline} history=${item.history} grid=${result} styles=${own} isSwitch=${isSwitch} />`
      : html`<${Timeline} segments=${timelines[index]} grid=${result} styles=${own} />`;
    return html`
      <li key=${item.device}>
        <p><span class="lamp ${isOff ? "off" : ""}" style=${own.get(state)} /><strong>${safeText(state)}</strong></p>
        <p class="about">
          ${deviceLink(item.device, item.label)}
          <${Age} at=${item.at} holds=${Boolean(item.history)} />
          ${describeAlarm(item)}
        </p>
        ${timeline}
      </li>
    `;
  });
  const keys = [...styles]
    .filter(([state]) => calmNames.includes(state))
    .slice(0, LISTED_STATES_MAX)
    .map(([state, style]) => html`<li><span class="swatch" style=${style} />${safeText(state)}</li>`);
  const content = html`
    <ul class="state-rows rows">${rows}</ul>
    <ul class="legend">
      ${values.some((item) => !item.history) && keys}
      ${hasAlarms && html`<li><span class="swatch" style=${ALARM_STYLE} />alarm state</li>`}
      ${kinds.has("mixed") && html`<li><span class="swatch mixed" />changing</li>`}
      ${kinds.has("held") && html`<li>pale: no report</li>`}
      <li class="end">${formatDateAndTime(result.from)} to ${formatDateAndTime(result.to)}</li>
    </ul>
  `;
  return html`
    <${Body} source=${result} leftOut=${more} urgent=${urgent} shown=${values.length} notes=${[note]}>
      ${rows.length ? content : emptyNote("No value yet")}
    <//>
    <${ShowAll} result=${result} />
  `;
}
