// The tracebacks of a device's functions. They stay on the device until this section asks for them.

import { get } from "../../shared/api.js";
import { useRequest } from "../../shared/hooks.js";
import { html, useState } from "../../shared/preact.js";
import { moment, safeLines, safeText } from "../../shared/text.js";
import { ErrorNotice } from "../../shared/widgets.js";

/** Longer than the server waits for a device. */
const TIMEOUT_S = 40;

/** @param {{ answer: Api.Tracebacks }} props */
function TracebackList({ answer: { tracebacks, problem } }) {
  if (problem) {
    return html`<p>The tracebacks cannot be fetched: ${safeText(problem)}</p>`;
  }
  if (!tracebacks.length) {
    return html`<p class="soft">There is none since the device's agent started.</p>`;
  }
  return tracebacks.map(
    ({ at, text, traceback }, index) => html`
      <details open=${index === 0}>
        <summary>${safeText(text)} <span class="soft">first at ${moment(at)}</span></summary>
        <pre>${safeLines(traceback)}</pre>
      </details>
    `,
  );
}

/**
 * With `isAutomatic`, they are fetched once without a click.
 * @param {{ device: string, isAutomatic: boolean }} props
 */
export function Tracebacks({ device, isAutomatic }) {
  const [clicks, setClicks] = useState(0);
  const isWanted = isAutomatic || clicks > 0;
  /** @type {() => Promise<Api.Tracebacks>} */
  const load = () => get("tracebacks", { id: device }, TIMEOUT_S);
  const { data, error, reload } = useRequest(isWanted ? load : null, [isWanted, clicks]);
  return html`
    <section id="tracebacks">
      <h2>Tracebacks</h2>
      <${ErrorNotice} error=${error} reload=${reload} />
      ${data && html`<${TracebackList} answer=${data} />`}
      <p><button type="button" onClick=${() => setClicks(clicks + 1)}>Fetch from the device</button></p>
    </section>
  `;
}
