// The scale of horizontal bars.

const STEPS_MAX = 4;

/**
 * Return evenly spaced round numbers that include zero and cover all `numbers`.
 * @param {number[]} numbers
 */
export function chooseTicks(numbers) {
  const lowest = Math.min(0, ...numbers);
  const highest = Math.max(0, ...numbers);
  const stepMin = highest / STEPS_MAX - lowest / STEPS_MAX;
  const power = 10 ** Math.floor(Math.log10(stepMin));
  if (!power) {
    return [0, 1];
  }

  const step = power * ([1, 2, 2.5, 5].find((factor) => factor * power >= stepMin) ?? 10);
  const first = Math.floor(lowest / step);
  return Array.from({ length: Math.ceil(highest / step) - first + 1 }, (_, index) => (first + index) * step);
}
