// Operations on the text of a query and of its result.

/** @typedef {{ column: number, isDescending: boolean }} Sort */

const TIME = /^(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d)(\.\d+)?(Z|[+-][\d:]+)?$/;
/** The lengths of a second's fraction with its point: none, milliseconds, microseconds and nanoseconds. */
const FRACTION_LENGTHS = [0, 4, 7, 10];

/**
 * @param {string} name
 * @param {string[]} reservedWords
 */
export function quoteName(name, reservedWords) {
  const isPlain = /^[a-z_]\w*$/i.test(name) && !reservedWords.includes(name.toLowerCase());
  return isPlain ? name : addQuotes(name);
}

/** @param {string} name */
export function addQuotes(name) {
  return `"${name.replaceAll('"', '""')}"`;
}

/** @param {string} sql */
export function usesRange(sql) {
  return /\$(from|to|step)\b/i.test(sql);
}

/** @param {string} sql */
export function usesDevices(sql) {
  return /\$devices\b/i.test(sql);
}

/**
 * Return the order after a click on a column: ascending, then descending, and then the query's own.
 * @param {Sort | null} sort
 * @param {number} column
 */
export function cycleSort(sort, column) {
  if (sort?.column !== column) {
    return { column, isDescending: false };
  }
  return sort.isDescending ? null : { column, isDescending: true };
}

/**
 * Return a function that shortens the times of one column as far as different ones stay different.
 * @param {(string | null)[]} texts
 * @param {string} zone The zone of the other pages. If that is not UTC, a time in UTC says so.
 */
export function makeTimeFormat(texts, zone) {
  const times = [...new Set(texts)].map((text) => TIME.exec(text ?? "")).filter((match) => match !== null);
  const hasOneOffset = new Set(times.map(([, , , offset]) => offset)).size === 1;
  const shorten = (/** @type {string[]} */ [, second, fraction = "", offset = ""], /** @type {number} */ length) => {
    const suffix = offset === "Z" && zone !== "UTC" ? " UTC" : "";
    return second + fraction.slice(0, length) + (hasOneOffset ? suffix : offset);
  };
  const keepsApart = (/** @type {number} */ length) =>
    new Set(times.map((time) => shorten(time, length))).size === times.length;
  const length = FRACTION_LENGTHS.find(keepsApart) ?? Infinity;

  return (/** @type {string} */ text) => {
    const time = TIME.exec(text);
    return time ? shorten(time, length) : text;
  };
}

/**
 * Split an error message around a line of the query and the carets below it. Return null if it has none.
 * @param {string} message
 */
export function splitAtCarets(message) {
  const match = /^(.*\n *)(\^+) *(?:\n|$)/m.exec(message);
  if (!match) {
    return null;
  }
  const [whole, excerpt, carets] = match;
  return { before: message.slice(0, match.index), excerpt, carets, after: message.slice(match.index + whole.length) };
}
