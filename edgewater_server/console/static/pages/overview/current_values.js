// The overview's current values. The server chooses the readings and the devices, the most urgent ones first.

import { get } from "../../shared/api.js";
import { useRequest } from "../../shared/hooks.js";
import { countOf, formatFixed, formatValue } from "../../shared/numbers.js";
import { html } from "../../shared/preact.js";
import { safeText, valueWithUnit } from "../../shared/text.js";
import { buildUrl } from "../../shared/url.js";
import { describeUrgent, valueTile } from "../../shared/value_tiles.js";
import { ErrorNotice } from "../../shared/widgets.js";

const REFRESH_S = 5;

/** @param {boolean} isWanted */
export function useFleetSummary(isWanted) {
  /** @type {() => Promise<Api.FleetSummary>} */
  const load = () => get("current-values");
  return useRequest(isWanted ? load : null, [], { refreshS: REFRESH_S });
}

/** @param {Api.FleetReading} reading */
function describeAllDevices({ name, values, more, urgent, span }) {
  const href = buildUrl("devices.html", { q: name });
  const lowest = span && span.min < span.max && `${formatValue(span.min, [span.max], name, span.unit)} to `;
  const spanText = span && [
    ": ",
    lowest,
    valueWithUnit(span.max, span.unit, [span.min < span.max ? span.min : null], name),
  ];
  return html`
    <p class="soft small"><a href=${href}>${countOf(values.length + more, "device")}</a>${spanText}</p>
    <p class="soft small">${formatFixed(more)} not shown. ${describeUrgent(urgent, values.length)}</p>
  `;
}

/** @param {Api.FleetReading} reading */
function readingRow(reading) {
  const { name, values, more } = reading;
  return html`
    <div class="reading" key=${name}>
      <div>
        <h3>${safeText(name)}</h3>
        ${more > 0 && describeAllDevices(reading)}
      </div>
      <ul class="values">${values.map(valueTile)}</ul>
    </div>
  `;
}

/** @param {ReturnType<typeof useFleetSummary>} props */
export function CurrentValues({ data, error, reload }) {
  if (!error && !data?.readings.length) {
    return null;
  }
  const unlisted = data?.more ?? 0;
  return html`
    <section id="current">
      <div class="bar">
        <h2>Current values</h2>
        <a class="end" href="devices.html">Show all devices</a>
      </div>
      <${ErrorNotice} error=${error} reload=${reload} />
      ${data?.readings.map(readingRow)}
      ${unlisted > 0 && html`<p class="soft small">${countOf(unlisted, "more reading")} not shown.</p>`}
    </section>
  `;
}
