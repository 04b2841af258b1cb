// A counter's use as text: in the bar under the cursor, or in the whole range.

import { findPeriod } from "./lines.js";
import { html } from "./preact.js";
import { describeGaps, qualifyTotal } from "./reading_kinds.js";
import { valueWithUnit } from "./text.js";

const QUALIFIERS = { measured: "", estimated: "about", partial: "at least", unknown: "" };

/**
 * @param {string} qualifier
 * @param {number | null} use
 * @param {string} unit
 */
function amount(qualifier, use, unit) {
  const text = use == null ? "unknown" : valueWithUnit(use, unit);
  return html`<span class="ink">${qualifier && `${qualifier} `}${text}</span>`;
}

/** @param {{ counter: Api.Counter, unit: string, cursorAt: number | null }} props */
export function CounterUse({ counter, unit, cursorAt }) {
  const bar = findPeriod(counter.bars, cursorAt);
  if (bar) {
    return amount(QUALIFIERS[bar.quality], bar.use, unit);
  }
  const gaps = describeGaps(counter);
  return html`<span>total ${amount(qualifyTotal(counter), counter.total, unit)}${gaps && ` (${gaps})`}</span>`;
}
