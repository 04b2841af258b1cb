// The error of a query. The line that it quotes scrolls instead of wrapping, so the carets stay below the mistake.

import { html, useLayoutEffect, useRef } from "../../shared/preact.js";
import { ErrorNotice } from "../../shared/widgets.js";
import { splitAtCarets } from "./text.js";

/** @param {{ excerpt: string, carets: string }} props */
function Excerpt({ excerpt, carets }) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    const box = element.current;
    const mark = box?.querySelector("b");
    if (box && mark) {
      box.scrollLeft = mark.offsetLeft - box.clientWidth / 3;
    }
  }, [excerpt, carets]);
  return html`<span class="excerpt" tabindex="0" ref=${element}>${excerpt}<b class="bad">${carets}</b></span>`;
}

/** @param {{ error: Error }} props */
export function QueryError({ error }) {
  const parts = splitAtCarets(error.message);
  if (!parts) {
    return html`<${ErrorNotice} error=${error} />`;
  }
  return html`
    <div class="notice bad" role="alert">
      <pre>${parts.before}<${Excerpt} excerpt=${parts.excerpt} carets=${parts.carets} />${parts.after}</pre>
    </div>
  `;
}
