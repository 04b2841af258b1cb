// The panel with what a counter has counted in the time range, or with the sum of a job's column, on each device.

import { html } from "../../../shared/preact.js";
import { adviseDeclaring, describeGaps, GUESSED, qualifyTotal } from "../../../shared/reading_kinds.js";
import { useIsEditor } from "../../../shared/status.js";
import { Age, deviceLink, mark } from "../../../shared/text.js";
import { formatDateAndTime } from "../../../shared/time.js";
import { describeAlarm, Figure } from "../../../shared/value_tiles.js";
import { hasEnded, sumReach } from "./dates.js";
import { DeviceList } from "./value.js";

/** @typedef {Api.CurrentValue & { use: Api.Use, counts?: "declared" | "perhaps" | "no" }} Total */

/**
 * @param {Total[]} totals
 * @param {boolean} isEditor
 */
function explainUndeclared(totals, isEditor) {
  const undeclared = totals.filter(({ counts }) => counts === "no" || counts === "perhaps");
  if (!undeclared.length) {
    return "";
  }
  const [{ name }] = undeclared;
  const reason = undeclared.some(({ counts }) => counts === "no")
    ? `“${name}” is no counter, so it has no total.`
    : `“${name}” is not registered as a counter. This is how far it has risen.`;
  return isEditor ? `${reason} If it is a meter’s running total, set ${name}.kind=counter.` : reason;
}

/**
 * Say why a counter has no total. It counts between two readings.
 * @param {Total} item
 * @param {Api.ValuesResult} result
 */
function explainUnknown({ at, value }, result) {
  if (result.is_job_result) {
    return "the sum is not a finite number";
  }
  if (result.from > result.at) {
    return "the time range has not begun";
  }
  if (at != null && at <= result.from) {
    return `no reading since ${formatDateAndTime(at)}`;
  }
  return typeof value === "string" ? "its last value is not a number" : "too few readings around this time range";
}

/** @param {{ result: Api.ValuesResult }} props */
export function TotalPanel({ result }) {
  const isEditor = useIsEditor();
  const totals = /** @type {Total[]} */ (result.values);
  const advice = isEditor && adviseDeclaring(totals.filter(({ use }) => use.is_guessed));
  const remark = [explainUndeclared(totals, isEditor), advice].filter(Boolean).join(" ");

  const renderItem = (/** @type {Total} */ item) => {
    const isUnknown = item.use.total == null && item.counts !== "no";
    const gaps = isUnknown ? explainUnknown(item, result) : describeGaps(item.use);
    const showsAge = !hasEnded(result) && item.at != null && item.at < result.to;
    const total = item.use.total ?? "unknown";
    const figure =
      item.counts === "no"
        ? html`<p class="warn">${mark("warn")}This is no counter</p>`
        : html`<${Figure} value=${total} unit=${item.unit} qualifier=${qualifyTotal(item.use)} />`;
    return html`
      <li key=${item.device}>
        ${figure}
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
  return html`<${DeviceList} result=${result} listClass="values" renderItem=${renderItem} remark=${remark} />`;
}
