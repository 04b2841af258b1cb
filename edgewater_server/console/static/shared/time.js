// The server's clock, and the formatting of times in the console's zone. All times are Unix seconds.

import { DAY_S } from "./calendar.js";
import { formatDuration } from "./numbers.js";

/** The zone of the settings, in which SQL runs. Without one, it uses UTC. */
export const configuredZone = globalThis.consoleSettings?.timezone ?? null;

/** The zone of all times on the pages. */
export const zone = chooseZone();

/** What a shared link needs, so that a browser in another zone shows the same times and days. */
export const ZONE_PARAMS = /** @type {Record<string, string>} */ (configuredZone ? {} : { zone });

/** A value shows its age from here on. Below it, the age would change constantly and say little. */
export const RECENT_S = 60;

let clockOffsetS = 0;

function chooseZone() {
  const wanted = configuredZone ?? new URLSearchParams(globalThis.location?.search).get("zone");
  if (wanted) {
    try {
      new Intl.DateTimeFormat("en", { timeZone: wanted });
      return wanted;
    } catch {
      // This browser does not know the zone. The pages name the one that they use instead.
    }
  }
  return new Intl.DateTimeFormat().resolvedOptions().timeZone;
}

/** Return the server's time, because the clock of a wall display is often wrong. */
export function now() {
  return Date.now() / 1000 + clockOffsetS;
}

/** @param {number} serverTime */
export function synchronizeClock(serverTime) {
  clockOffsetS = serverTime - Date.now() / 1000;
}

/** @param {Intl.DateTimeFormatOptions} options */
function makeFormat(options) {
  /** @type {Intl.DateTimeFormat | undefined} */
  let format;
  return (/** @type {number} */ at) => {
    format ??= new Intl.DateTimeFormat("en-GB", { ...options, timeZone: zone });
    return format.format(at * 1000);
  };
}

export const formatSecond = makeFormat({ hour: "2-digit", minute: "2-digit", second: "2-digit" });
export const formatMinute = makeFormat({ hour: "2-digit", minute: "2-digit" });
export const formatDayAndTime = makeFormat({ day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });
export const formatDay = makeFormat({ day: "numeric", month: "short" });
export const formatDate = makeFormat({ day: "numeric", month: "short", year: "numeric" });
export const formatMonth = makeFormat({ month: "short", year: "numeric" });

/**
 * Format a moment briefly. The day is left out if it is near.
 * @param {number} at
 */
export function formatMoment(at) {
  const distance = Math.abs(now() - at);
  return distance < DAY_S / 2 ? formatMinute(at) : formatDateAndTime(at);
}

/**
 * The year is left out if the moment is within half a year.
 * @param {number} at
 */
export function formatDateAndTime(at) {
  const isNear = Math.abs(now() - at) < 180 * DAY_S;
  return isNear ? formatDayAndTime(at) : `${formatDate(at)}, ${formatMinute(at)}`;
}

/** @param {number} at */
export function formatAgo(at) {
  const age = now() - at;
  return age < RECENT_S ? "now" : `${formatDuration(age)} ago`;
}
