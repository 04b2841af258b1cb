// The alarms page: open, acknowledged and ended alarms, who was notified, and the rules.

import { get, submit } from "../shared/api.js";
import { isLimited } from "../shared/audience.js";
import { StackCommand, withDirectory } from "../shared/commands.js";
import { useRequest } from "../shared/hooks.js";
import { attempt, showToast } from "../shared/messages.js";
import { countOf, formatDuration, formatFixed } from "../shared/numbers.js";
import { showPage } from "../shared/page.js";
import { html } from "../shared/preact.js";
import { useIsEditor, useNoAlarmText } from "../shared/status.js";
import { hiddenHeading, Table } from "../shared/table.js";
import { alarmText, moment, onPhone, safeText, severityMark, soft } from "../shared/text.js";
import { now } from "../shared/time.js";
import { buildUrl, changeUrl, getDeviceUrl, useUrlParams } from "../shared/url.js";
import { Button, Choice, ErrorNotice } from "../shared/widgets.js";

/** @import { Column } from "../shared/table.js" */
/** @typedef {keyof typeof TABS} Tab */

const TABS = {
  open: { name: "Open", empty: isLimited ? "None." : "No alarm needs to be acknowledged." },
  confirmed: { name: "Acknowledged", empty: "None." },
  ended: { name: "Ended", empty: "None in the last 30 days." },
};
const ACKNOWLEDGE = { route: "confirm", verb: "ack", label: "Acknowledge", done: "Acknowledged" };
const MUTE = { route: "mute", verb: "mute", label: "Mute", done: "Muted for 8 hours" };
const CLOSE = { route: "close", verb: "close", label: "Close", done: "Closed until its condition returns" };
const EXAMPLE_RULE = '[[alarms]]\nname = "silent"\nsilent = "1m"\nto = []';

/** @param {Api.Alarms["rules"][number]} rule */
function describeCoverage([, , , coverage = "", warning]) {
  return warning
    ? html`<span class="line">${severityMark("warning")}<span>${safeText(warning)}</span></span>`
    : safeText(coverage.replace(/^on /, ""));
}

/** @type {Column<Api.Alarms["rules"][number]>[]} */
const RULE_COLUMNS = [
  { heading: "Rule", slot: "top-left", cell: ([name]) => safeText(name) },
  { heading: "Condition", slot: "bottom-left", cell: ([, condition]) => safeText(condition) },
  { heading: "Watches", slot: "below", cell: describeCoverage },
  { heading: "Notifies", slot: "top-right", cell: ([, , receivers]) => safeText(receivers || "nobody") },
];

/** @param {string | null} text */
function parseTime(text) {
  return Date.parse(text ?? "") / 1000;
}

/**
 * @param {Api.Alarm} alarm
 * @returns {Tab}
 */
function getTab(alarm) {
  if (alarm.state !== "raised") {
    return "ended";
  }
  return alarm.confirmed_by ? "confirmed" : "open";
}

/** @param {Api.Alarm} alarm */
function alarmLink({ device, site, state, severity, rule, text }) {
  const siteUrl = site ? buildUrl("devices.html", { q: site }) : "./";
  const isOpen = state === "raised";
  const content = alarmText({ rule, text, severity: isOpen ? severity : null });
  const link = html`<a href=${device ? getDeviceUrl(device) : siteUrl}>${content}</a>`;
  return html`<span class="line">${isOpen && severityMark(severity)}${link}</span>`;
}

/** @param {Api.Alarm} alarm */
function describeReceivers(alarm) {
  return soft([
    onPhone("notified "),
    safeText(alarm.told || "nobody"),
    parseTime(alarm.muted_until) > now() && ", muted",
    alarm.not_told && html`<div>Not notified: ${safeText(alarm.not_told)}</div>`,
  ]);
}

/** @type {Column<Api.Alarm>[]} */
const ALL_COLUMNS = [
  { heading: "No.", isShort: true, cell: (alarm) => alarm.alarm },
  { heading: "Alarm", slot: "top-left", cell: alarmLink },
  { heading: "Site", cell: (alarm) => html`<div class="site-name">${safeText(alarm.site)}</div>` },
  { heading: "Since", slot: "top-right", isShort: true, cell: (alarm) => moment(parseTime(alarm.since)) },
  { heading: "Notified", slot: "bottom-left", cell: describeReceivers },
];
const COLUMNS = ALL_COLUMNS.filter(({ heading }) => !isLimited || heading === "Alarm" || heading === "Since");

/** @param {{ alarm: Api.Alarm, actions: (typeof CLOSE)[], onChanged: () => void }} props */
function Actions({ alarm: { alarm }, actions, onChanged }) {
  const run = (/** @type {typeof CLOSE} */ { route, verb, done }) =>
    attempt("The alarm was not changed.", async () => {
      await submit(route, { alarm });
      showToast(done, withDirectory(`edgewater alarms ${verb} ${alarm}`));
      onChanged();
    });
  const buttons = actions.map(
    (action) => html`
      <${Button} class="plain" aria-label="${action.label} alarm ${alarm}" onClick=${() => run(action)}>
        ${action.label}
      <//>
    `,
  );
  return useIsEditor() && html`<span class="bar">${buttons}</span>`;
}

/**
 * @param {Tab} tab
 * @param {() => void} onChanged
 * @returns {Column<Api.Alarm>[]}
 */
function buildColumns(tab, onChanged) {
  if (tab === "ended") {
    const describe = (/** @type {Api.Alarm} */ { state, since, until }) =>
      state === "ended" ? formatDuration(parseTime(until) - parseTime(since)) : "retracted";
    return [...COLUMNS, { heading: "Duration", slot: "bottom-right", cell: describe }];
  }
  if (isLimited) {
    return COLUMNS;
  }
  const actions = tab === "open" ? [ACKNOWLEDGE, MUTE, CLOSE] : [CLOSE];
  /** @type {Column<Api.Alarm>} */
  const actionColumn = {
    heading: hiddenHeading("Actions"),
    slot: "below",
    isNumber: true,
    cell: (alarm) => html`<${Actions} alarm=${alarm} actions=${actions} onChanged=${onChanged} />`,
  };
  /** @type {Column<Api.Alarm>} */
  const userColumn = {
    heading: "Acknowledged by",
    slot: "bottom-right",
    cell: (alarm) => [safeText(alarm.confirmed_by), alarm.note && [": ", safeText(alarm.note)]],
  };
  return tab === "open" ? [...COLUMNS, actionColumn] : [...COLUMNS, userColumn, actionColumn];
}

/** @param {{ answer: Api.Alarms, onChanged: () => void }} props */
function AlarmList({ answer: { alarms, more }, onChanged }) {
  const tabs = /** @type {Tab[]} */ (Object.keys(TABS));
  const requested = useUrlParams().get("which");
  const tab = tabs.find((key) => key === requested) ?? "open";
  const listIn = (/** @type {Tab} */ key) => alarms.filter((alarm) => getTab(alarm) === key);
  const rows = listIn(tab);
  const advice = isLimited ? "A device's page has its own." : "The table edgewater_alarms has all.";
  const showsCommand = !useIsEditor() && !isLimited && tab === "open" && rows.length > 0;
  return html`
    <${Choice}
      id="which"
      class="tabs"
      label="State"
      options=${tabs.map((key) => [key, `${TABS[key].name} ${formatFixed(listIn(key).length)}`])}
      chosen=${tab}
      onChoose=${(/** @type {Tab} */ which) => changeUrl(["which"], { which })}
    />
    <section id="list">
      <${Table}
        label="Alarms"
        columns=${buildColumns(tab, onChanged)}
        rows=${rows}
        getKey=${(/** @type {Api.Alarm} */ alarm) => alarm.alarm}
        empty=${TABS[tab].empty}
      />
      ${more && html`<p class="soft">Showing the first ${alarms.length}. ${advice}</p>`}
      ${showsCommand && html`<${StackCommand} text="edgewater alarms ack ${rows[0].alarm}" />`}
    </section>
  `;
}

/** @param {{ answer: Api.Alarms }} props */
function Rules({ answer }) {
  if (!answer.judged) {
    return html`
      <p>Add a rule to edgewater.toml, and start Edgewater with that file:</p>
      <pre>${EXAMPLE_RULE}</pre>
      <${StackCommand} text="edgewater up --config edgewater.toml" />
    `;
  }
  const total = formatFixed(answer.rule_count);
  const cut = `Showing ${answer.rules.length} of ${total}. "edgewater alarms check" lists all.`;
  return html`
    <${Table} label="Rules" columns=${RULE_COLUMNS} rows=${answer.rules} />
    ${answer.rule_count > answer.rules.length && html`<p class="soft">${cut}</p>`}
    <p class="soft">Rules are defined in the settings file. To backtest a change:</p>
    <${StackCommand} text="edgewater alarms test --since yesterday" />
  `;
}

/** @param {{ answer: Api.Alarms }} props */
function Title({ answer: { judged, alarms } }) {
  const { text } = useNoAlarmText();
  const tabs = alarms.map(getTab);
  const open = tabs.filter((tab) => tab === "open").length;
  const acknowledged = tabs.filter((tab) => tab === "confirmed").length;
  if (!judged) {
    return isLimited ? "Alarms are not being checked" : "The alarms service is not running";
  }
  if (open) {
    const total = countOf(open + acknowledged, "open alarm");
    return acknowledged ? `${total}, ${formatFixed(acknowledged)} acknowledged` : total;
  }
  return acknowledged ? "All alarms are acknowledged" : text;
}

function AlarmsPage() {
  /** @type {() => Promise<Api.Alarms>} */
  const load = () => get("alarms");
  const { data: answer, error, reload } = useRequest(load, [], { refreshS: 4 });
  if (!answer) {
    return html`<h1 id="title">Alarms</h1><${ErrorNotice} error=${error} reload=${reload} />`;
  }
  const failingReceivers = html`
    <div class="notice bad" id="failing">
      <p>Messages do not reach these receivers, and are being retried:</p>
      ${answer.failing_receivers.map((text) => html`<p>${safeText(text)}</p>`)}
    </div>
  `;
  return html`
    <h1 id="title"><${Title} answer=${answer} /></h1>
    ${answer.judged && answer.failing_receivers.length > 0 && failingReceivers}
    ${(answer.judged || answer.alarms.length > 0) && html`<${AlarmList} answer=${answer} onChanged=${reload} />`}
    ${!isLimited && html`<section id="rules"><h2>Rules</h2><${Rules} answer=${answer} /></section>`}
  `;
}

showPage(AlarmsPage);
