// The panel with what a counter has counted in the time range, or with the sum of a job's column, on each device.

import { html } from "../../../shared/preact.js";
import { adviseDeclaring, describeGaps, GUESSED, qualifyTotal } from "../../../shared/reading_kinds.js";
import { useIsEditor } from "../../../shared/status.js";
import { Age, deviceLink, mark } from "../../../shared/text.js";
import { describeAlarm, Figure } from "../../../shared/value_tiles.js";
import { hasEnded, sumReach } from "./dates.js";
import { DeviceList } from "./value.js";

/** @typedef {Api.CurrentValue & { use: Api.Use }} Total */

/** @param {{ result: Api.ValuesResult }} props */
export function TotalPanel({ result }) {
  const isEditor = useIsEditor();
  const totals = /** @type {Total[]} */ (result.values);
  const advice = isEditor && adviseDeclaring(totals.filter(({ use }) => use.is_guessed));

  const renderItem = (/** @type {Total} */ item) => {
    const gaps = describeGaps(item.use);
    const showsAge = !hasEnded(result) && item.at != null && item.at < result.to;
    return html`
      <li key=${item.device}>
        <${Figure} value=${item.use.total ?? "unknown"} unit=${item.unit} qualifier=${qualifyTotal(item.use)} />
        <p class="about">
          ${deviceLink(item.device, item.label)}
          ${result.is_job_result ? sumReach(item.at) : showsAge && html`<${Age} at=${item.at} />`}
          ${gaps && html`<span class="warn">${mark("warn")}${gaps}</span>`}
          ${item.use.is_guessed && html`<span class="warn">${mark("warn")}${GUESSED}</span>`}
          ${describeAlarm(item)}
        </p>
      </li>
    `;
  };
  return html`<${DeviceList} result=${result} listClass="values" renderItem=${renderItem} advice=${advice} />`;
}
