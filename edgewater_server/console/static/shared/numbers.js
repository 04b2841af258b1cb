// Formatting of numbers, counts and durations.

const SIGNIFICANT_DIGITS_MIN = 4;
const SIGNIFICANT_DIGITS_MAX = 12; // Further digits are the noise of floating-point arithmetic.
const PLAIN_MIN = 1e-6;
const PLAIN_MAX = 1e15;
const MISSING = "–";

const COORDINATE_DECIMALS = 6; // About 10 cm. Four significant digits would move a position by up to 5 km.
const COORDINATE_MAX = 360;
// Alarms have the same rule in edgewater/text/numbers.py. `lat_ms` is a latency.
const COORDINATE_NAME = /(^|[^a-z])(latitude|longitude|lat(?!.[mun]?s$)|lon|lng|long$)(?![a-z])/;
const COORDINATE_UNIT = /^° ?[NESW]$/;

const CURRENCY_CODES = new Set(Intl.supportedValuesOf("currency"));
const CURRENCY_SIGN = /^([A-Z]{0,2}\$|[€£₹₽₺₴₪₱฿]|kr\.?|Fr\.|zł|Kč|[Ee]uros?)$/;
const CURRENCIES_WITHOUT_CENTS = ["CLP", "ISK", "JPY", "KRW", "PYG", "UGX", "VND", "XAF", "XOF"];

/** @type {Intl.NumberFormat[]} Creating a formatter is slow, so there is one for each number of decimals. */
const fixedFormats = [];
const exactFormat = new Intl.NumberFormat("en", { maximumSignificantDigits: 17 });

/** @param {number | null | undefined} number */
export function formatFixed(number, decimals = 0) {
  if (number == null) {
    return MISSING;
  }
  fixedFormats[decimals] ??= new Intl.NumberFormat("en", {
    minimumFractionDigits: decimals,
    maximumFractionDigits: decimals,
  });
  return fixedFormats[decimals].format(number);
}

/**
 * Format a measured value with at least four significant digits. It gets more if it would otherwise look like a whole
 * number, or seem to reach or cross one of `limits`. A latitude or longitude, known by the reading's `name` or `unit`,
 * keeps six decimals.
 * @param {number | null | undefined} value
 * @param {(number | null)[]} limits
 */
export function formatValue(value, limits = [], name = "", unit = "") {
  if (value == null) {
    return MISSING;
  }
  return formatExact(roundValue(value, limits, Math.abs(value) <= COORDINATE_MAX && isCoordinate(name, unit)));
}

/**
 * Format a number with all of its digits.
 * @param {number | null | undefined} value
 */
export function formatExact(value, unit = "") {
  if (value == null) {
    return MISSING;
  }
  const size = Math.abs(value);
  if (size === 0) {
    return "0";
  }
  if (size < PLAIN_MIN || size >= PLAIN_MAX) {
    return value.toExponential();
  }
  return hasCents(unit) && isWholeCents(value) ? formatFixed(value, 2) : exactFormat.format(value);
}

/** @param {number} value */
function isWholeCents(value) {
  return Number(value.toFixed(2)) === value;
}

function hasCents(unit = "") {
  return CURRENCY_SIGN.test(unit) || (CURRENCY_CODES.has(unit) && !CURRENCIES_WITHOUT_CENTS.includes(unit));
}

/**
 * @param {string} name
 * @param {string} unit
 */
function isCoordinate(name, unit) {
  const words = name.replace(/([a-z])([A-Z])/g, "$1 $2").toLowerCase();
  return COORDINATE_NAME.test(words) || COORDINATE_UNIT.test(unit);
}

/**
 * @param {number} value
 * @param {(number | null)[]} limits
 * @param {boolean} isPosition
 */
function roundValue(value, limits, isPosition) {
  const isHuge = Math.abs(value) >= PLAIN_MAX;
  if (Number.isInteger(value) && !isHuge) {
    return value;
  }
  const wholeDigits = isHuge ? 0 : Math.floor(Math.log10(Math.abs(value))) + 1;
  const digitsMax = Math.max(SIGNIFICANT_DIGITS_MAX, wholeDigits);
  const digitsMin = Math.max(SIGNIFICANT_DIGITS_MIN, wholeDigits + (isPosition ? COORDINATE_DECIMALS : 0));
  for (let digits = digitsMin; digits <= digitsMax; digits++) {
    const rounded = Number(value.toPrecision(digits));
    const keepsSides = limits.every(
      (limit) => limit == null || Math.sign(rounded - limit) === Math.sign(value - limit),
    );
    if (keepsSides && (isHuge || digits === digitsMax || !Number.isInteger(rounded))) {
      return rounded;
    }
  }
  return value;
}

/**
 * Format the ticks of an axis with the fewest decimals that show each of them exactly.
 * @param {number[]} ticks
 */
export function formatTicks(ticks) {
  const largest = Math.max(...ticks.map(Math.abs));
  if (largest >= PLAIN_MAX || (largest > 0 && largest < PLAIN_MIN)) {
    return ticks.map((tick) => formatValue(tick));
  }
  const tolerance = (ticks.length > 1 ? Math.abs(ticks[1] - ticks[0]) : largest) / 1000;
  let decimals = 0;
  const isExact = (/** @type {number} */ tick) => Math.abs(Number(tick.toFixed(decimals)) - tick) <= tolerance;
  while (decimals < 16 && !ticks.every(isExact)) {
    decimals++;
  }
  // Adding zero turns a negative zero into a plain one.
  return ticks.map((tick) => formatFixed(Number(tick.toFixed(decimals)) + 0, decimals));
}

/**
 * Format a rate. One that is not zero never looks like zero.
 * @param {number | null} rate
 */
export function formatRate(rate) {
  if (rate && rate < 10) {
    return exactFormat.format(Number(rate.toPrecision(2)));
  }
  return formatFixed(rate);
}

/**
 * @param {number} count
 * @param {string} singular
 */
export function countOf(count, singular, plural = `${singular}s`) {
  return `${formatFixed(count)} ${count === 1 ? singular : plural}`;
}

/** @param {number} seconds */
export function formatDuration(seconds) {
  const minutes = Math.round(seconds / 60);
  const hours = Math.round(minutes / 60);
  if (seconds < 60) {
    return `${formatRate(seconds)} s`;
  }
  if (minutes < 100) {
    return `${minutes} min`;
  }
  return hours < 48 ? `${hours} h` : `${formatFixed(hours / 24)} days`;
}

/**
 * @param {number} number
 * @param {number} low
 * @param {number} high
 */
export function clamp(number, low, high) {
  return Math.max(low, Math.min(high, number));
}

/**
 * Format a value that has a unit. Money has cents, unless a small price or a limit may need more digits.
 * @param {number | null} value
 * @param {string | undefined} unit
 * @param {(number | null)[]} limits
 */
export function formatQuantity(value, unit, limits = [], name = "") {
  if (value && hasCents(unit) && limits.every((limit) => limit == null) && Math.abs(value) < PLAIN_MAX) {
    if (Math.abs(value) >= 1 || isWholeCents(value)) {
      return formatFixed(value, 2);
    }
  }
  return formatValue(value, limits, name, unit ?? "");
}
