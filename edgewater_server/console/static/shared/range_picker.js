// The controls that choose the time range of a page with charts. The range is kept in the URL.

import { fromWallClock, toWallClock } from "./calendar.js";
import { useWindowEvent } from "./hooks.js";
import { html, useState } from "./preact.js";
import { formatDateAndTime, now, zone } from "./time.js";
import {
  CALENDAR_RANGES,
  describeLength,
  PRESETS,
  RANGE_KEYS,
  resolveShownRange,
  stepRange,
  zoomRange,
} from "./time_range.js";
import { changeUrl, isZoomed } from "./url.js";
import { Button, Choice, Dialog, GuardedButton, handleSubmit, handleValue } from "./widgets.js";

/** @import { Span, TimeRange } from "./time_range.js" */
/** @typedef {[TimeRange, string][]} NamedRanges */

/** @param {TimeRange} range */
function chooseRange(range) {
  changeUrl(RANGE_KEYS, range);
}

/** @param {Span} span */
export function zoomTo(span) {
  changeUrl(RANGE_KEYS, zoomRange(span), { isZoom: true });
}

/**
 * @param {TimeRange} range
 * @param {number} [interval]
 */
export function resolveNow(range, interval) {
  return resolveShownRange(range, now(), zone, interval);
}

/**
 * @param {TimeRange} range
 * @param {number} [interval]
 */
export function describeRange(range, interval) {
  const { from, to } = resolveNow(range, interval);
  return `${formatDateAndTime(from)} to ${"last" in range ? "now" : formatDateAndTime(to)}, ${zone}`;
}

/**
 * Return by how many seconds a line's buckets end before the present, or 0 if the chart is of the past.
 * @param {number[]} times
 * @param {Api.Grid} grid
 */
export function getShortfall(times, { from, to, step }) {
  const isOfPast = now() - to > 600;
  return isOfPast ? 0 : Math.min(to, now()) - ((times.at(-1) ?? from) + step);
}

/** @param {{ span: Span, onClose: () => void }} props */
function DatesDialog({ span, onClose }) {
  const [shown] = useState(span);
  const [problem, setProblem] = useState("");
  const apply = handleSubmit((fields) => {
    const from = fromWallClock(fields.from, zone);
    const to = fromWallClock(fields.to, zone);
    if (from < to) {
      onClose();
      chooseRange({ from, to });
    } else {
      setProblem("The end must be after the start.");
    }
  });
  const input = (/** @type {string} */ label, /** @type {"from" | "to"} */ name) => html`
    <label class="field">
      <span>${label}</span>
      <input
        type="datetime-local"
        name=${name}
        defaultValue=${toWallClock(shown[name], zone)}
        min="1970-01-02T00:00"
        max="2999-12-31T23:59"
        required
      />
    </label>
  `;
  return html`
    <${Dialog} id="dates" class="sheet" aria-label="Time range" onClose=${onClose}>
      <form class="fields" onSubmit=${apply}>
        <h2>Time range</h2>
        ${input("From", "from")}
        ${input("To", "to")}
        <p class="soft">Times are in ${zone}.</p>
        <div class="bar">
          <p class="bad" role="alert">${problem}</p>
          <${Button} class="end" onClick=${onClose}>Cancel<//>
          <button class="main">Show</button>
        </div>
      </form>
    <//>
  `;
}

/**
 * @param {NamedRanges} options
 * @param {TimeRange} range
 */
function findOption(options, range) {
  return options.findIndex(([option]) => JSON.stringify(option) === JSON.stringify(range));
}

/** @param {{ id: string, label: string, options: NamedRanges, range: TimeRange }} props */
function RangeButtons({ options, range, ...props }) {
  return html`
    <${Choice}
      options=${options.map(([, text], index) => [index, text])}
      chosen=${findOption(options, range)}
      onChoose=${(/** @type {number} */ index) => chooseRange(options[index][0])}
      ...${props}
    />
  `;
}

/**
 * On a phone, this menu takes the place of the buttons.
 * @param {{ options: NamedRanges, range: TimeRange, onDates?: () => void }} props
 */
function RangeMenu({ options, range, onDates }) {
  const chosen = findOption(options, range);
  const choose = handleValue((value) => (value === "dates" ? onDates?.() : chooseRange(options[Number(value)][0])));
  return html`
    <select id="range-menu" class="phone" aria-label="Time range" value=${chosen} onChange=${choose}>
      ${chosen < 0 && html`<option value=${chosen} disabled>Custom</option>`}
      ${options.map(([, text], index) => html`<option value=${index}>${text}</option>`)}
      ${onDates && html`<option value="dates">Dates…</option>`}
    </select>
  `;
}

/**
 * @param {object} props
 * @param {TimeRange} props.range
 * @param {number} [props.interval] The one that the user has chosen for the chart.
 * @param {number} [props.usualLength] A length to offer beside the presets.
 * @param {boolean} [props.offersDates] Whether fixed times are offered too, which a dashboard cannot save.
 */
export function RangePicker({ range, interval, usualLength, offersDates = true }) {
  const [isChoosingDates, setChoosingDates] = useState(false);
  const span = resolveNow(range, interval);
  const length = "last" in range ? range.last : undefined;
  const lengths = [...new Set([...PRESETS.keys(), usualLength ?? 3600, length ?? 3600])].sort((a, b) => a - b);
  const step = (/** @type {-1 | 1} */ direction) => chooseRange(stepRange(range, direction, now(), zone, interval));

  useWindowEvent("keydown", ({ key }) => {
    if (key === "Escape" && isZoomed() && !document.querySelector("dialog[open], .wall")) {
      history.back();
    }
  });

  /** @type {NamedRanges} */
  const recent = lengths.map((last) => [{ last }, describeLength(last)]);
  const openDates = offersDates ? () => setChoosingDates(true) : undefined;
  const namedRanges = html`
    <${RangeButtons} id="range" label="Time range" options=${recent} range=${range} />
    <${RangeButtons} id="days" label="Day or month" options=${CALENDAR_RANGES} range=${range} />
    <${RangeMenu} options=${[...recent, ...CALENDAR_RANGES]} range=${range} onDates=${openDates} />
  `;
  if (!offersDates) {
    return namedRanges;
  }

  const hasLater = length === undefined && span.to < now();
  return html`
    ${namedRanges}
    <div class="choice" id="steps" role="group" aria-label="Other times">
      <${GuardedButton} aria-label="Earlier" isPossible=${span.from > 0} onClick=${() => step(-1)}>←<//>
      <${Button} aria-haspopup="dialog" onClick=${openDates}>Dates…<//>
      <${GuardedButton} aria-label="Later" isPossible=${hasLater} onClick=${() => step(1)}>→<//>
    </div>
    ${isZoomed() && html`<${Button} id="back" onClick=${() => history.back()}>Zoom out<//>`}
    ${isChoosingDates && html`<${DatesDialog} span=${span} onClose=${() => setChoosingDates(false)} />`}
  `;
}
