// The keys of a chart's legend. Choosing one shows only its line, and choosing it again shows all.

import { getLineId, isolateLine } from "./lines.js";
import { describeStyle } from "./plot_options.js";
import { html, useMemo, useState } from "./preact.js";
import { safeText } from "./text.js";
import { changeUrl, useUrlParams } from "./url.js";

/** @import { Line } from "./lines.js" */
/** @typedef {{ id: string | null, toggle: (line: Line) => void }} Isolation */

export const ISOLATION_KEY = "only";

/** @param {number} style */
export function swatch(style) {
  const { colourName, isDashed } = describeStyle(style);
  return html`<span class="swatch ${isDashed ? "dashed" : ""}" style=${{ color: `var(--${colourName})` }} />`;
}

/**
 * Return the plots as they are to be drawn. A line is known by its id, because its place may change with a refresh.
 * @template {{ lines: Line[] }} P
 * @param {P[]} plots
 * @param {string | null} urlKey The parameter that holds the isolated line, or null for a chart that has no link.
 * @returns {[P[], Isolation]}
 */
export function useIsolation(plots, urlKey = ISOLATION_KEY) {
  const params = useUrlParams();
  const [unlinkedId, setUnlinkedId] = useState(/** @type {string | null} */ (null));
  const id = urlKey ? params.get(urlKey) : unlinkedId;
  const toggle = (/** @type {Line} */ line) => {
    const next = getLineId(line) === id ? null : getLineId(line);
    if (urlKey) {
      changeUrl([urlKey], next === null ? {} : { [urlKey]: next });
    } else {
      setUnlinkedId(next);
    }
  };
  return [useMemo(() => isolateLine(plots, id), [plots, id]), { id, toggle }];
}

/** @param {{ line: Line, among: Line[], isolation: Isolation }} props `among` has all lines of its plot. */
export function LineKey({ line, among, isolation }) {
  const content = [swatch(line.style), safeText(line.label || "(no name)")];
  if (among.length === 1) {
    return html`<span class="line-key">${content}</span>`;
  }

  const isIsolated = getLineId(line) === isolation.id;
  const isHidden = !isIsolated && among.some((other) => getLineId(other) === isolation.id);
  return html`
    <button
      type="button"
      class="line-key ${isHidden ? "hidden-line" : ""}"
      title=${isIsolated ? "Show all lines" : "Show only this line"}
      aria-pressed=${isIsolated}
      onClick=${() => isolation.toggle(line)}
    >
      ${content}
    </button>
  `;
}

/** @param {{ lines: Line[], isolation: Isolation }} props */
export function Legend({ lines, isolation }) {
  const keys = lines.map((line) => html`<li><${LineKey} line=${line} among=${lines} isolation=${isolation} /></li>`);
  return html`<ul class="legend">${keys}</ul>`;
}
