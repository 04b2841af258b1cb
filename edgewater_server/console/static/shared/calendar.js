// Conversions between Unix seconds and the wall clock of a time zone.

export const DAY_S = 86400;

/** @type {Map<string, Intl.DateTimeFormat>} */
const formats = new Map();

/**
 * Return the time that clocks in `zone` show, in the form of a `datetime-local` input: 2026-03-01T22:00.
 * @param {number} at
 * @param {string} zone
 */
export function toWallClock(at, zone) {
  return new Date((at + getOffset(at, zone)) * 1000).toISOString().slice(0, 16);
}

/**
 * Return the moment at which clocks in `zone` show `text`, or NaN if that is no time. Of a repeated time it is the
 * first. A time that the clocks skip counts from before the change.
 * @param {string} text
 * @param {string} zone
 */
export function fromWallClock(text, zone) {
  const local = Date.parse(`${text}Z`) / 1000;
  if (Number.isNaN(local)) {
    return local;
  }
  const candidates = [local - DAY_S, local + DAY_S].map((near) => local - getOffset(near, zone));
  return candidates.find((at) => at + getOffset(at, zone) === local) ?? candidates[0];
}

/**
 * Return the same time of day, `days` calendar days later.
 * @param {number} at
 * @param {number} days
 * @param {string} zone
 */
export function addDays(at, days, zone) {
  const local = at + getOffset(at, zone) + days * DAY_S;
  return fromWallClock(new Date(local * 1000).toISOString().slice(0, 19), zone);
}

/**
 * Return the start of the day of `at`, or of the day that is `days` later.
 * @param {number} at
 * @param {string} zone
 */
export function getStartOfDay(at, zone, days = 0) {
  const local = at + getOffset(at, zone) + days * DAY_S;
  return fromWallClock(`${new Date(local * 1000).toISOString().slice(0, 10)}T00:00`, zone);
}

/**
 * Return the start of the month of `at`, or of the month that is `months` later.
 * @param {number} at
 * @param {string} zone
 */
export function getStartOfMonth(at, zone, months = 0) {
  const local = new Date((at + getOffset(at, zone)) * 1000);
  const first = new Date(Date.UTC(local.getUTCFullYear(), local.getUTCMonth() + months));
  return fromWallClock(first.toISOString().slice(0, 16), zone);
}

/**
 * Return by how many seconds the zone's clocks are ahead of UTC.
 * @param {number} at
 * @param {string} zone
 */
export function getOffset(at, zone) {
  const format = formats.get(zone) ?? new Intl.DateTimeFormat("en", { timeZone: zone, timeZoneName: "longOffset" });
  formats.set(zone, format);
  const match = /GMT([+-])(\d\d):(\d\d)/.exec(format.format(at * 1000));
  if (!match) {
    return 0;
  }
  const seconds = Number(match[2]) * 3600 + Number(match[3]) * 60;
  return match[1] === "-" ? -seconds : seconds;
}
