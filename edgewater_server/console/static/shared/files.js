// Choosing files, and formatting sizes.

import { formatFixed, formatRate } from "./numbers.js";

/**
 * Return a handler for a file input that passes its files to `handle`. The same file can be chosen again.
 * @param {(files: File[]) => void} handle
 */
export function handleFiles(handle) {
  return (/** @type {InputEventOf<HTMLInputElement>} */ { currentTarget: input }) => {
    handle([...(input.files ?? [])]);
    input.value = "";
  };
}

/** @param {number} bytes */
export function formatSize(bytes) {
  return bytes < 1e6 ? `${formatFixed(Math.ceil(bytes / 1e3))} kB` : `${formatRate(bytes / 1e6)} MB`;
}
