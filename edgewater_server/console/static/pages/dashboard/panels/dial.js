// The range of a gauge's dial.

const MARGIN = 0.2;

/**
 * Return the ends of a dial. Those that the panel does not set lie a little outside of the limits. Without limits,
 * they are zero and the next round number beyond the value.
 * @param {{ min?: number | null, max?: number | null }} panel
 * @param {{ value: number, low: number | null, high: number | null }} reading
 */
export function getDialRange({ min, max }, { value, low, high }) {
  const bottom = low ?? 0 - roundUp(-Math.min(value, high ?? value));
  const top = high ?? Math.max(roundUp(Math.max(value, low ?? value)), bottom === 0 && value <= 0 ? 1 : 0);
  const margin = MARGIN * Math.abs(top - bottom);
  const start = min ?? (low == null ? bottom : Math.max(bottom - margin, low >= 0 ? 0 : -Infinity));
  const end = max ?? (high == null ? top : top + margin);
  if (start < end) {
    return { start, end };
  }
  return max == null
    ? { start, end: start + Math.max(1, Math.abs(start)) }
    : { start: end - Math.max(1, Math.abs(end)), end };
}

/**
 * Return the next of 1, 2, 5, 10, 20 and so on, or 0 for a number that is not positive.
 * @param {number} number
 */
function roundUp(number) {
  const power = 10 ** Math.floor(Math.log10(number));
  return number > 0 ? power * ([1, 2, 5].find((factor) => factor * power > number) ?? 10) : 0;
}
