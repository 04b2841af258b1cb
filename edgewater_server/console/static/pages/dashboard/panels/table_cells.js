// How a Table writes its numbers and times for people. The server sends each cell as text.

import { formatFixed, formatValue } from "../../../shared/numbers.js";
import { formatDate, formatDateAndTime, formatSecond } from "../../../shared/time.js";
import { parseNumber } from "./cells.js";

/** @typedef {(text: string, limits: (number | null)[]) => string} Format */

const DECIMALS = [0, 1, 2, 3, 4, 5, 6];
const TIMESTAMP = /^(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d)\.\d+(Z|[+-]\d\d:\d\d)$/;
const DATE = /^\d{4}-\d\d-\d\d$/;

// A date is the same in every zone.
const dateFormat = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeZone: "UTC" });

/**
 * Return the format of a column that has these cells.
 * @param {Api.TableColumn} column
 * @param {string[]} texts
 * @returns {Format}
 */
export function chooseFormat({ name, number, kind }, texts) {
  if (number) {
    return chooseNumberFormat(name, texts);
  }
  if (kind === "timestamp") {
    return chooseTimeFormat(texts);
  }
  return (text) => (kind === "date" && DATE.test(text) ? dateFormat.format(Date.parse(text)) : text);
}

/**
 * A column that the job has rounded, such as a price, keeps all its decimals. Whole numbers may be ids or years, so
 * they stay as they are. No number is rounded onto or across one of its limits.
 * @param {string} name
 * @param {string[]} texts
 * @returns {Format}
 */
function chooseNumberFormat(name, texts) {
  const numbers = texts.flatMap((text) => parseNumber(text) ?? []);
  const isRoundedTo = (/** @type {number} */ count) =>
    numbers.every((number) => Number(number.toFixed(count)) === Number(number.toPrecision(12)));
  const decimals = DECIMALS.find(isRoundedTo);
  const hasFractions = texts.some((text) => /[.e]/.test(text));

  return (text, limits) => {
    const number = parseNumber(text);
    if (number == null || !hasFractions) {
      return text;
    }
    const isRoundedToLimit = !limits.includes(number) && limits.includes(Number(number.toFixed(decimals)));
    return decimals && !isRoundedToLimit ? formatFixed(number, decimals) : formatValue(number, limits, name);
  };
}

/**
 * Rows of midnight stand for days or months, so they get only a date. Seconds appear if minutes cannot tell rows apart.
 * @param {string[]} texts
 * @returns {Format}
 */
function chooseTimeFormat(texts) {
  const times = new Set(texts.flatMap((text) => parseTime(text) ?? []));
  const minutes = new Set([...times].map((at) => Math.floor(at / 60)));

  let format = formatDateAndTime;
  if ([...times].every((at) => formatSecond(at) === "00:00:00")) {
    format = formatDate;
  } else if (minutes.size < times.size) {
    format = (at) => formatDateAndTime(at) + formatSecond(at).slice(-3);
  }
  return (text) => {
    const at = parseTime(text);
    return at == null ? text : format(at);
  };
}

/**
 * Return whole Unix seconds, or null for an empty cell or a time such as infinity.
 * @param {string} text
 */
function parseTime(text) {
  const [, date, time, offset] = TIMESTAMP.exec(text) ?? [];
  return date ? Date.parse(`${date}T${time}${offset}`) / 1000 : null;
}
