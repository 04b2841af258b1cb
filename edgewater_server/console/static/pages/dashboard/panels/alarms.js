// The panel with the open alarms.

import { html } from "../../../shared/preact.js";
import { useNoAlarmText } from "../../../shared/status.js";
import { alarmText, mark, moment, muteNote, safeText, severityMark, soft } from "../../../shared/text.js";
import { Body, emptyNote } from "./body.js";

/** @param {Api.PanelAlarm} alarm */
function alarmItem({ severity, text, rule, confirmed_by: user, muted_until: mutedUntil, since }) {
  const href = user ? "alarms.html?which=confirmed" : "alarms.html";
  return html`
    <li>
      ${severityMark(severity)}
      <span>
        <a href=${href} title=${rule}>${alarmText({ text: text || rule, severity })}</a>
        ${user && soft([", acknowledged by ", safeText(user)])}
        ${muteNote(mutedUntil)}
      </span>
      ${soft(moment(since))}
    </li>
  `;
}

function NoAlarm() {
  const { text, level } = useNoAlarmText();
  return emptyNote([mark(level), text]);
}

/** @param {{ result: Api.AlarmsResult }} props */
export function AlarmsPanel({ result }) {
  const { alarms, more, note } = result;
  return html`
    <${Body} source=${result} leftOut=${more} notes=${[note]}>
      ${alarms.length ? html`<ul class="alarms rows">${alarms.map(alarmItem)}</ul>` : html`<${NoAlarm} />`}
    <//>
  `;
}
