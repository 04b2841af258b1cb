// What an import has stored.

import { get } from "../../shared/api.js";
import { useRequest } from "../../shared/hooks.js";
import { countOf, formatFixed } from "../../shared/numbers.js";
import { html } from "../../shared/preact.js";
import { safeText } from "../../shared/text.js";
import { getDeviceUrl } from "../../shared/url.js";
import { ErrorNotice } from "../../shared/widgets.js";
import { capitalize, inPageWords } from "./options.js";

/** @param {Api.ImportResult} result */
export function summarizeResult(result) {
  const { rows, readings } = result;
  const added = readings - result.skipped_equal - result.skipped_different;
  if (!added && !result.unreadable_rows) {
    return "Nothing new";
  }
  if (added < readings) {
    return `${formatFixed(added)} of ${countOf(readings, "reading")} ${added === 1 ? "is" : "are"} new, and stored`;
  }
  if (result.unreadable_rows) {
    return `${formatFixed(rows - result.unreadable_rows)} of ${countOf(rows, "row is", "rows are")} stored`;
  }
  return `${countOf(rows, "row is", "rows are")} stored`;
}

/** @param {Api.ImportResult} result */
function listDetails(result) {
  const readings = (/** @type {number} */ count) => countOf(count, "reading was", "readings were");
  /** @type {[number, Children][]} */
  const details = [
    [result.earlier_rows, `${countOf(result.earlier_rows, "row was", "rows were")} imported before.`],
    [result.skipped_equal, `${readings(result.skipped_equal)} stored already.`],
    [result.skipped_different, `${readings(result.skipped_different)} left out, to keep the earlier values.`],
    [result.replaced, `${readings(result.replaced)} deleted from earlier imports.`],
    [
      result.unreadable_rows,
      html`
        ${countOf(result.unreadable_rows, "row")} could not be read, or only in part.
        ${" "}<a href="jobs.html#letters">Jobs lists the reasons</a> among the dead letters.
      `,
    ],
    [
      result.other_live_readings,
      `This period already has ${countOf(result.other_live_readings, "reading")} from the device itself, with other ` +
        "values or times, so sums may count it twice. To keep only those, undo this import.",
    ],
  ];
  return details.filter(([count]) => count > 0).map(([, text]) => text);
}

/**
 * The links appear once the tables have the device.
 * @param {{ device: string }} props
 */
function DeviceLinks({ device }) {
  /** @type {() => Promise<Api.DeviceList>} */
  const load = () => get("devices", { q: device, rows: 1000 });
  const { data, error } = useRequest(load, [], { refreshS: 1 });
  const isListed = data?.devices.some((item) => item.device === device);
  const links = html`
    <a class="button" href=${getDeviceUrl(device)}><span>Show ${safeText(device)}</span></a>
    <a class="button" href="devices.html">Show all devices</a>
  `;
  return html`
    <${ErrorNotice} error=${error} />
    <p class="bar" role="status">${isListed ? links : "The rows will be in the tables in a few seconds."}</p>
  `;
}

/** @param {{ entry: Api.PastImport }} props */
export function Retired({ entry }) {
  return html`<p role="status">This was import ${entry.id}, which has been ${entry.state} since.</p>`;
}

/** @param {{ result: Api.ImportResult }} props */
export function Imported({ result }) {
  const [device] = result.devices;
  const target = result.devices.length > 1 ? countOf(result.devices.length, "device") : safeText(device);
  return html`
    <p>This is import ${result.id}${device && [", for ", target]}.</p>
    ${listDetails(result).map((text) => html`<p>${text}</p>`)}
    ${result.warnings.map((text) => html`<p class="soft">${safeText(capitalize(inPageWords(text)))}</p>`)}
    ${device && html`<${DeviceLinks} device=${device} />`}
  `;
}
