// The box beside the pointer or above the finger, with a chart's values and their date. Only means and estimates
// are rounded.

import { qualifyBar } from "./counter_use.js";
import { describePeriod } from "./line_periods.js";
import { getExactValue, getSampleAt } from "./lines.js";
import { clamp, formatExact } from "./numbers.js";
import { swatch } from "./plot_legend.js";
import { html, useLayoutEffect, useRef } from "./preact.js";
import { GUESSED } from "./reading_kinds.js";
import { safeText, valueWithUnit } from "./text.js";

/** @import { Line, Period } from "./lines.js" */
/** @typedef {{ x: number, y: number, isFinger: boolean }} Pointer */

const POINTER_GAP = 16;
const FINGER_GAP = 32;
const SCREEN_MARGIN = 4;

/**
 * @param {HTMLElement} box
 * @param {Pointer} pointer
 */
function place(box, { x, y, isFinger }) {
  const { offsetWidth: width, offsetHeight: height } = box;
  const screenWidth = document.documentElement.clientWidth;
  let left = x + POINTER_GAP + width < screenWidth ? x + POINTER_GAP : x - POINTER_GAP - width;
  let top = y - height / 2;
  if (isFinger) {
    left = x - width / 2;
    top = y - FINGER_GAP - height > 0 ? y - FINGER_GAP - height : y + FINGER_GAP;
  }
  box.style.left = `${clamp(left, SCREEN_MARGIN, screenWidth - width - SCREEN_MARGIN)}px`;
  box.style.top = `${clamp(top, SCREEN_MARGIN, innerHeight - height - SCREEN_MARGIN)}px`;
}

/**
 * A value that is not of the heading's time has its own.
 * @param {{ line: Line, sample: Period, heading: string }} props
 */
function Row({ line, sample, heading }) {
  const { label, unit, readingName, low = null, high = null } = line;
  const { value, min, max } = sample;
  const exact = getExactValue(sample);
  let figure = value == null ? "unknown" : valueWithUnit(value, unit, [low, high], readingName);
  if (exact != null) {
    figure = [formatExact(exact, unit), unit && [" ", html`<small>${safeText(unit)}</small>`]];
  }
  const time = describePeriod(sample);
  const remarks = [
    min !== max && `${formatExact(min, unit)} to ${formatExact(max, unit)}`,
    sample.is_guessed && GUESSED,
    time !== heading && time,
  ];
  return html`
    <li>
      <span>${swatch(line.style)}${safeText(label)}</span>
      <strong>${line.shape === "bars" && qualifyBar(sample)} ${figure}</strong>
      <span class="soft">${remarks.filter(Boolean).join(", ")}</span>
    </li>
  `;
}

/** @param {{ lines: Line[], at: number, pointer: Pointer }} props */
export function Readout({ lines, at, pointer }) {
  const box = useRef(/** @type {HTMLElement | null} */ (null));
  // As a popover, the box is not cut off by its panel.
  useLayoutEffect(() => box.current?.showPopover?.(), []);
  useLayoutEffect(() => {
    if (box.current) {
      place(box.current, pointer);
    }
  });

  const rows = lines.flatMap((line) => {
    const sample = getSampleAt(line, at);
    return sample ? [{ line, sample }] : [];
  });
  const main = rows.find(({ sample }) => sample.from <= at && at <= sample.to)?.sample;
  const heading = describePeriod(main ?? { from: at, to: at });
  // The rows are in the order in which the lines lie above each other.
  rows.sort((a, b) => (b.sample.value ?? -Number.MAX_VALUE) - (a.sample.value ?? -Number.MAX_VALUE));
  return html`
    <div class="readout" popover="manual" role="tooltip" ref=${box}>
      <p>${heading}${main?.part && html` <span class="warn">(${main.part})</span>`}</p>
      <ul>${rows.map((row) => html`<${Row} ...${row} heading=${heading} />`)}</ul>
      ${!rows.length && html`<p class="soft">No values</p>`}
    </div>
  `;
}
