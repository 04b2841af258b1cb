// A panel's content and the notes below it. Nobody can scroll a wall display, so there the content is made to fit.

import { useLatest, useWindowEvent } from "../../../shared/hooks.js";
import { formatFixed } from "../../../shared/numbers.js";
import { html, useLayoutEffect, useRef } from "../../../shared/preact.js";
import { describeUrgent } from "../../../shared/value_tiles.js";
import { matchFigures, matchFiguresByRow } from "./figure_sizes.js";

const TYPE_SCALES = [1, 0.85, 0.72, 0.6, 0.5];
const LONG_LIST_SCALE = 0.72;
const TABLE_FONT_PIXELS_MIN = 14;
const PAGE_MARGIN_PIXELS = 24;
/** The legends of states, from the most to the least detailed, with the type scales at which they are worth keeping. */
const LEGENDS = [
  { legends: "each", scales: [1] },
  { legends: "shared", scales: [1, 0.85] },
  { legends: "none", scales: TYPE_SCALES },
];
const ROW_SELECTOR = ".rows > li, tbody > tr";

/** @param {Element} element */
function overflowsSideways(element) {
  return element.scrollWidth > element.clientWidth + 1;
}

/** @param {Element} element */
function overflowsDownwards(element) {
  return element.scrollHeight > element.clientHeight + 1;
}

/**
 * Let a table that has no panel below it grow into the empty rest of the window.
 * @param {HTMLElement} panel
 * @param {HTMLElement} content
 */
function growTable(panel, content) {
  const table = content.querySelector("table");
  const board = panel.closest("body:not(.editing, .wall) #board");
  const { scrollTop } = content;
  content.style.removeProperty("--room");
  if (!table || !board) {
    return;
  }
  const { bottom } = panel.getBoundingClientRect();
  const spare = innerHeight - scrollY - bottom - PAGE_MARGIN_PIXELS;
  if (spare > 0 && board.getBoundingClientRect().bottom - bottom < 1) {
    content.style.setProperty("--room", `${Math.min(table.offsetHeight + 1, content.offsetHeight + spare)}px`);
    content.scrollTop = scrollTop;
  }
}

/**
 * Return the smallest scale at which a table can be read from afar. It loses rows before it gets smaller.
 * @param {HTMLElement} panel
 */
function findTableScale(panel) {
  const pixels = Number.parseFloat(getComputedStyle(panel.parentElement ?? panel).fontSize);
  return TYPE_SCALES.findLast((scale) => scale * pixels >= TABLE_FONT_PIXELS_MIN) ?? 1;
}

/**
 * Drop the legends of states and shrink the type until all fits. Failing that, hide the last rows, and report how many.
 * @param {HTMLElement} panel
 * @param {HTMLElement} content
 * @param {(hiddenRows: number) => void} writeNotes
 */
function fitContent(panel, content, writeNotes) {
  const rows = /** @type {HTMLElement[]} */ ([...content.querySelectorAll(ROW_SELECTOR)]);
  const setScale = (/** @type {number} */ scale) => {
    panel.style.setProperty("--fit", String(scale));
    matchFigures([panel]);
  };
  const isTooTall = () => overflowsDownwards(content) || overflowsDownwards(panel);
  for (const row of rows) {
    row.hidden = false;
  }
  writeNotes(0);
  panel.dataset.legends = "each";
  setScale(1);
  growTable(panel, content);
  if (!document.body.classList.contains("wall")) {
    return;
  }

  const tableScale = content.querySelector("table") ? findTableScale(panel) : null;
  const findScale = (/** @type {number[]} */ scales, /** @type {() => boolean} */ fits) =>
    scales.find((scale) => {
      setScale(scale);
      return fits();
    });
  for (const { legends, scales } of LEGENDS) {
    panel.dataset.legends = legends;
    const legible = scales.filter((scale) => scale >= (tableScale ?? 0));
    if (findScale(legible, () => !isTooTall() && !overflowsSideways(content))) {
      return;
    }
  }

  if (rows.length < 2) {
    findScale(TYPE_SCALES, () => !isTooTall() && !overflowsSideways(content));
    return;
  }
  findScale(
    TYPE_SCALES.filter((scale) => scale <= (tableScale ?? LONG_LIST_SCALE)),
    () => !overflowsSideways(content),
  );
  for (let last = rows.length - 1; last > 0 && isTooTall(); last--) {
    rows[last].hidden = true;
    writeNotes(rows.length - last);
  }
}

/**
 * @param {object} props
 * @param {unknown} [props.source] The content is fitted again when this changes.
 * @param {number} [props.leftOut] The number of items that the server has left out.
 * @param {number} [props.urgent] The number of items that are in alarm or out of limits, shown or not.
 * @param {number} [props.shown] The number of items that the server has sent.
 * @param {(hiddenRows: number) => string} [props.describeMissing] It replaces the notes on `leftOut` and `urgent`.
 * @param {(string | false | undefined)[]} [props.notes]
 * @param {Children} [props.children]
 */
export function Body({ source, leftOut = 0, urgent = 0, shown = 0, describeMissing, notes = [], children }) {
  const content = useRef(/** @type {HTMLElement | null} */ (null));
  const footer = useRef(/** @type {HTMLElement | null} */ (null));
  // The notes take space themselves, so they are written while the content is measured and not in a later render.
  const writeNotes = (/** @type {number} */ hiddenRows) => {
    const missing = leftOut + hiddenRows;
    const missingNotes = describeMissing
      ? [describeMissing(hiddenRows)]
      : [`${formatFixed(missing)} more not shown.`, describeUrgent(urgent, Math.max(1, shown - hiddenRows))];
    const sentences = [...(missing > 0 ? missingNotes : []), ...notes].filter(Boolean);
    footer.current?.replaceChildren(...(sentences.length ? [sentences.join(" ")] : []));
  };
  const fit = useLatest(() => {
    const panel = content.current?.closest("section");
    if (panel && content.current) {
      fitContent(panel, content.current, writeNotes);
      matchFiguresByRow(panel);
    }
  });
  useWindowEvent("resize", () => fit.current());
  useLayoutEffect(() => fit.current(), [source, leftOut, String(notes)]);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(() => requestAnimationFrame(() => fit.current()));
    observer.observe(content.current?.closest("section") ?? document.body);
    return () => observer.disconnect();
  }, []);
  return html`
    <div class="content" tabindex="0" ref=${content}>${children}</div>
    <p class="notes" dir="auto" ref=${footer} />
  `;
}

/** @param {Children} content */
export function emptyNote(content) {
  return html`<p class="nothing">${content}</p>`;
}
