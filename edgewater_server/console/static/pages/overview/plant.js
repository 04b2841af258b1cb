// The sections of the overview that are about the plant.

import { get } from "../../shared/api.js";
import { Command, StackCommand } from "../../shared/commands.js";
import { useRequest } from "../../shared/hooks.js";
import { copyText } from "../../shared/messages.js";
import { countOf } from "../../shared/numbers.js";
import { html } from "../../shared/preact.js";
import { alarmText, labelListedDevice, mark, moment, muteNote, safeText, severityMark } from "../../shared/text.js";
import { getDashboardUrl, getDeviceUrl } from "../../shared/url.js";
import { Button, ErrorNotice } from "../../shared/widgets.js";

const TROUBLE_URL = "devices.html?state=trouble";
const DASHBOARDS_LISTED = 24;
const FIRST_FUNCTION = `from edgewater import every


@every(0.5)
def boiler():
    return {"temperature": 71.5}`;

/** @param {{ mqttUrl: string }} props */
export function FirstSteps({ mqttUrl }) {
  return html`
    <div class="split" id="start">
      <section>
        <h2>Measure something here</h2>
        <ol class="steps">
          <li><p>Save this as boiler.py:</p><pre>${FIRST_FUNCTION}</pre></li>
          <li>
            <p>Run it in another terminal:</p>
            <${Command} text="edgewater agent run boiler.py --device cellar --mqtt ${mqttUrl}" />
          </li>
          <li><p>See it here, seconds later.</p></li>
        </ol>
      </section>
      <section>
        <h2>Or import a file</h2>
        <p class="soft">Readings from CSV, spreadsheets, JSON or Parquet, to try charts and SQL right away:</p>
        <p><a class="button" href="import.html">Import a file</a></p>
        <${StackCommand} text="edgewater import FILE" />
      </section>
    </div>
  `;
}

/** @param {{ overview: Api.Overview }} props */
export function OpenAlarms({ overview }) {
  if (!overview.alarms_open) {
    return null;
  }
  const unlisted = overview.alarms_open - overview.open_alarms.length;
  const items = overview.open_alarms.map(({ alarm, severity, device, rule, text, muted_until: mutedUntil }) => {
    const href = device ? getDeviceUrl(device) : "alarms.html";
    const link = html`<a href=${href}>${alarmText({ rule, text, severity })}</a>`;
    return html`<li key=${alarm}>${severityMark(severity)}<span>${link}${muteNote(mutedUntil)}</span></li>`;
  });
  return html`
    <section id="open-alarms">
      <div class="bar"><h2>Open alarms</h2><a class="end" href="alarms.html">Show all alarms</a></div>
      <ul class="needs plain">${items}</ul>
      ${unlisted > 0 && html`<p class="soft">${countOf(unlisted, "more alarm")} not shown.</p>`}
    </section>
  `;
}

/**
 * Show the parts of a message that are in backticks as code.
 * @param {string} text
 * @param {string[]} commands Only these get a button, because a message may quote what a device has sent.
 */
function withCode(text, commands = []) {
  return text.split(/`([^`]+)`/).map((part, index) => {
    if (index % 2 === 0) {
      return safeText(part);
    }
    const copy = html`<${Button} aria-label="Copy ${part}" onClick=${() => copyText(part)}>Copy<//>`;
    return html`<code>${safeText(part)}</code>${commands.includes(part) && copy}`;
  });
}

/** @param {Api.Problem} problem */
function getProblemUrl({ device, job, level }) {
  if (device) {
    return getDeviceUrl(device);
  }
  if (job) {
    return "jobs.html";
  }
  return level === "warn" ? TROUBLE_URL : null;
}

/** @param {Api.Problem} problem */
function problemItem(problem) {
  const href = getProblemUrl(problem);
  return html`
    <li key=${problem.title}>
      ${mark(problem.level)}
      <h3>${href ? html`<a href=${href}>${safeText(problem.title)}</a>` : safeText(problem.title)}</h3>
      <p class="soft">${withCode(problem.text)}</p>
      <span class="soft">${moment(problem.since)}</span>
    </li>
  `;
}

/**
 * Return the problems of the services, and then those of the other devices that need attention.
 * Open alarms have their own list, and are not repeated.
 * @param {Api.Overview} overview
 * @param {Api.ListedDevice[]} troubled
 */
export function listProblems({ needs: problems, open_alarms: alarms }, troubled) {
  const named = new Set(problems.map((problem) => problem.device));
  const inAlarm = new Set(alarms.map((alarm) => alarm.device));
  /** @type {Api.Problem[]} */
  const others = troubled
    .filter(({ device }) => !named.has(device))
    .filter(({ device, trouble_cause: cause }) => !(inAlarm.has(device) && cause === "alarm"))
    .map((entry) => ({
      level: "warn",
      title: labelListedDevice(entry),
      text: entry.trouble,
      device: entry.device,
      job: false,
      since: null,
    }));
  return [...problems, ...others];
}

/** @param {{ problems: Api.Problem[], hasDevices: boolean }} props */
export function NeedsAttention({ problems, hasDevices }) {
  if (!problems.length) {
    return null;
  }
  return html`
    <section>
      <div class="bar">
        <h2>Needs attention</h2>
        ${hasDevices && html`<a class="end" href=${TROUBLE_URL}>Show these devices</a>`}
      </div>
      <ul class="needs" id="needs">${problems.map(problemItem)}</ul>
    </section>
  `;
}

/** @param {{ id: string, title: string, level: string, notices: Api.Notice[] }} props */
export function Notices({ id, title, level, notices }) {
  const items = notices.map(({ text, dead_letter_commands: commands }) => {
    const link = commands && html`<div><a href="jobs.html#letters">Show the dead letters</a></div>`;
    return html`<li>${mark(level)}<div>${withCode(text, commands)}${link}</div></li>`;
  });
  return items.length > 0 && html`<section><h2>${title}</h2><ul class="needs plain" id=${id}>${items}</ul></section>`;
}

export function Dashboards() {
  /** @type {() => Promise<{ dashboards: Api.ListedDashboard[] }>} */
  const load = () => get("dashboards");
  const { data, error, reload } = useRequest(load, [], { refreshS: 30 });
  const links = data?.dashboards
    .slice(0, DASHBOARDS_LISTED)
    .map(
      ({ id, name }) => html`<li key=${id}><a class="button" href=${getDashboardUrl(id)}>${safeText(name)}</a></li>`,
    );
  return html`
    <section id="dashboards">
      <div class="bar"><h2>Dashboards</h2><a class="end" href="dashboards.html">Show all dashboards</a></div>
      <${ErrorNotice} error=${error} reload=${reload} />
      ${links?.length === 0 ? html`<p class="soft">None yet.</p>` : html`<ul class="bar">${links}</ul>`}
    </section>
  `;
}
