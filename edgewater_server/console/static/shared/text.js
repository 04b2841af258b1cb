// Small pieces of text that most pages have.

import { useNow } from "./hooks.js";
import { formatDuration, formatQuantity } from "./numbers.js";
import { html } from "./preact.js";
import { formatDate, formatMoment, formatSecond, now, RECENT_S, zone } from "./time.js";
import { getDeviceUrl } from "./url.js";

const INVISIBLE = /[\p{Cc}\u200b\u200e\u200f\u202a-\u202e\u2066-\u2069]/gu;

/** A value of this age is marked as a warning. */
export const OLD_S = 600;

/**
 * Show text from users or devices: isolate its writing direction, and make invisible characters visible.
 * @param {string | number | null | undefined} text
 */
export function safeText(text) {
  return html`<bdi>${String(text ?? "").replace(INVISIBLE, "\ufffd")}</bdi>`;
}

/** @param {string} text */
export function safeLines(text) {
  return joinWith("\n", text.split("\n").map(safeText));
}

/**
 * @param {string} separator
 * @param {Children[]} items
 */
export function joinWith(separator, items) {
  return items.map((item, index) => [index > 0 && separator, item]);
}

/** @param {Children} content */
export function soft(content) {
  return html`<span class="soft">${content}</span>`;
}

/**
 * A state's symbol, which differs in shape as well as colour. It always stands beside a label.
 * @param {string} level
 */
export function mark(level) {
  return html`<span class="mark ${level}" aria-hidden="true" />`;
}

/** @param {string | null} severity */
export function severityMark(severity) {
  return mark(severity === "critical" ? "bad" : "warn");
}

/**
 * An alarm's text, after the name of its rule unless it already ends with that.
 * Give `severity` where its mark is shown. The text then repeats it only for screen readers.
 * @param {{ rule?: string | null, text: string | null, severity?: string | null }} alarm
 */
export function alarmText({ rule, text, severity }) {
  const shown = severity === "critical" ? text?.replace(/^\[critical\] /, "") : text;
  const hasRule = rule && !text?.endsWith(`: ${rule}`);
  return [
    severity && html`<span class="unseen">${safeText(severity)}: </span>`,
    hasRule && [html`<strong>${safeText(rule)}</strong>`, text && " – "],
    safeText(shown),
  ];
}

/**
 * Content for phones only, where tables have no header row.
 * @param {Children} content
 */
export function onPhone(content) {
  return html`<span class="phone">${content}</span>`;
}

/**
 * Return a device's name in the registry, or else its id. An id in Punycode follows the name that it encodes.
 * @param {Api.ListedDevice} entry
 */
export function labelListedDevice({ device, register, decoded_name: decodedName }) {
  return register?.name || (decodedName ? `${decodedName} (${device})` : device);
}

/** @param {string} id */
export function deviceLink(id, label = id) {
  return html`<a href=${getDeviceUrl(id)} title=${id}>${id ? safeText(label) : "(no name)"}</a>`;
}

/** @param {number | null} at */
export function moment(at) {
  if (at == null || Number.isNaN(at)) {
    return null;
  }
  const title = `${formatDate(at)}, ${formatSecond(at)} ${zone}`;
  return html`<time datetime=${new Date(at * 1000).toISOString()} title=${title}>${formatMoment(at)}</time>`;
}

/**
 * A reading's number or text, with its unit.
 * @param {number | string | null} value
 * @param {string | undefined} unit
 * @param {(number | null)[]} limits
 */
export function valueWithUnit(value, unit, limits = [], name = "") {
  const shown =
    typeof value === "string"
      ? safeText(value)
      : html`<span class="digits">${formatQuantity(value, unit, limits, name)}</span>`;
  // A text in place of a number, such as "probe error", has no unit.
  const isWord = typeof value === "string" && Number.isNaN(Number(value));
  return [shown, unit && !isWord && [" ", html`<small>${safeText(unit)}</small>`]];
}

/**
 * The age of a value, unless it is recent. It keeps counting when no updates arrive.
 * A value that `holds` until it changes is no worse for being old, so it only says when it was reported.
 * @param {{ at: number | null, holds?: boolean }} props
 */
export function Age({ at, holds = false }) {
  const age = useNow() - (at ?? Infinity);
  if (age < RECENT_S) {
    return null;
  }
  const isOld = age >= OLD_S;
  if (holds) {
    return isOld && html`<span class="reported soft">reported ${moment(at)}</span>`;
  }
  return html`<span class="age ${isOld ? "warn" : "soft"}">${isOld && mark("warn")}${formatDuration(age)} old</span>`;
}

/**
 * Return what follows the text of an alarm while it is muted.
 * @param {number | null | undefined} mutedUntil
 */
export function muteNote(mutedUntil) {
  const endS = mutedUntil ?? 0;
  return endS > now() && html`<span class="soft muted">, muted until ${moment(endS)}</span>`;
}
