// The timeline of a reading of the kind `state`, with the time that each state lasted.

import { html } from "./preact.js";
import {
  ALARM_STYLE,
  assignStyles,
  formatTimeInState,
  getUnknownTime,
  isAlarmState,
  joinSteps,
  nameHeldState,
} from "./reading_kinds.js";
import { safeText } from "./text.js";
import { formatDateAndTime } from "./time.js";

/** @typedef {Map<string, { color: string }>} Styles */
/** @typedef {{ name: string, seconds: number, color: string }} Share */

const UNKNOWN_COLOUR = "transparent";

/** @param {Api.StateHistory[]} histories */
export function styleHistories(histories) {
  const durations = histories.flatMap((history) => history.durations);
  return assignStyles(durations.map(([state]) => nameHeldState(state, false)));
}

/**
 * Where the state changed within a step, stack the states by their shares of its time.
 * @param {Share[]} shares
 * @param {number} lengthS
 */
function stackColours(shares, lengthS) {
  const stops = [];
  let percent = 0;
  for (const { color, seconds } of shares) {
    const top = percent + (100 * seconds) / lengthS;
    stops.push(`${color} ${percent}% ${top}%`);
    percent = top;
  }
  return `linear-gradient(to top, ${stops.join(", ")})`;
}

/** @param {{ history: Api.StateHistory, grid: Api.Grid, styles: Styles, isSwitch?: boolean }} props */
export function StateTimeline({ history, grid, styles, isSwitch = false }) {
  const toPercent = (/** @type {number} */ seconds) => `${(100 * seconds) / (grid.to - grid.from)}%`;
  const listShares = (/** @type {Api.Durations} */ durations, /** @type {number} */ unknownS) => {
    const shares = durations.map(([state, seconds]) => {
      const name = nameHeldState(state, isSwitch);
      const style = isAlarmState(state, history) ? ALARM_STYLE : styles.get(name);
      return { name, seconds, color: style?.color ?? UNKNOWN_COLOUR };
    });
    return unknownS ? [...shares, { name: "unknown", seconds: unknownS, color: UNKNOWN_COLOUR }] : shares;
  };

  const parts = joinSteps(history.steps).map((step) => {
    const lengthS = step.to - step.from;
    const shares = listShares(step.durations, getUnknownTime(step));
    const texts = shares.map(({ name, seconds }) => `${name} for ${formatTimeInState(seconds)}`);
    const title = `${formatDateAndTime(step.from)} to ${formatDateAndTime(step.to)}: ${texts.join(", ")}`;
    const place = { left: toPercent(step.from - grid.from), width: toPercent(lengthS) };
    return html`<span style=${{ ...place, background: stackColours(shares, lengthS) }} title=${title} />`;
  });
  const totals = listShares(history.durations, history.unknown_s).map(
    ({ name, seconds, color }) => html`
      <li>
        <span class="swatch ${color === UNKNOWN_COLOUR ? "unknown" : ""}" style=${{ color }} />
        <span>${safeText(name)}: </span><span class="ink">${formatTimeInState(seconds)}</span>
      </li>
    `,
  );
  return html`
    <div class="state-history">
      <div class="timeline" role="img" aria-label="States over time">${parts}</div>
      <ul class="legend">${totals}</ul>
    </div>
  `;
}
