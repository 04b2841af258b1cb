// The overview: first what needs attention, then current values and dashboards, and last the services behind them.

import { get } from "../../shared/api.js";
import { isLimited } from "../../shared/audience.js";
import { StackCommand } from "../../shared/commands.js";
import { settle, useRequest } from "../../shared/hooks.js";
import { countOf, formatDuration, formatFixed } from "../../shared/numbers.js";
import { showPage } from "../../shared/page.js";
import { html } from "../../shared/preact.js";
import { listPipelineDelays, status } from "../../shared/status.js";
import { useStore } from "../../shared/store.js";
import { mark } from "../../shared/text.js";
import { getDashboardUrl } from "../../shared/url.js";
import { ErrorNotice, Warnings } from "../../shared/widgets.js";
import { CurrentValues, useFleetSummary } from "./current_values.js";
import { Dashboards, FirstSteps, listProblems, NeedsAttention, Notices, OpenAlarms } from "./plant.js";
import { Services, Throughput } from "./services.js";
import { UnreadTopics } from "./unread_topics.js";

const DEVICES_LISTED = 10;
const REFRESH_S = 10;
const LANDING_TIMEOUT_S = 10;

/** @param {Api.Overview} overview */
function isRunning({ state, parts }) {
  if (isLimited) {
    // A limited viewer learns of stopped services only as a delay.
    return true;
  }
  return state === "running" || (!state && parts.some((part) => part.state === "running"));
}

/** @param {Api.Overview} overview */
function isUnused(overview) {
  return isRunning(overview) && !overview.devices.known && !overview.needs.length;
}

/** @param {Api.Overview} overview */
function needsFirstMapping(overview) {
  return isUnused(overview) && Boolean(overview.unread_topics?.length);
}

/**
 * @param {Api.Overview} overview
 * @param {Api.Problem[]} problems
 * @param {number | undefined} outOfLimits The number of devices with a value out of limits, once that is known.
 * @param {number | undefined} troubled The number of devices that need attention, once that is known.
 */
function describeHealth(overview, problems, outOfLimits, troubled) {
  const { needs, warnings, alarms_open: openAlarms } = overview;
  if (needsFirstMapping(overview)) {
    return "Messages arrive, but no mapping stores them";
  }
  if (isUnused(overview)) {
    return isLimited
      ? "None of your devices has sent anything yet"
      : "Edgewater is running. No device has sent anything yet.";
  }
  if (needs.length) {
    const listed = new Set([...problems, ...overview.open_alarms].map(({ device }) => device).filter(Boolean));
    const count = countOf(problems.length, "problem needs", "problems need");
    return (troubled ?? 0) > listed.size ? `At least ${count} attention` : `${count} attention`;
  }
  if (openAlarms) {
    return html`<a href="alarms.html">${countOf(openAlarms, "open alarm")}</a>`;
  }
  if (listPipelineDelays(overview).length) {
    return [mark("warn"), "Data is delayed"];
  }
  if (outOfLimits) {
    return [mark("bad"), `${countOf(outOfLimits, "device is", "devices are")} out of limits`];
  }
  if (warnings.length) {
    return [mark("warn"), countOf(warnings.length, "warning")];
  }
  if (troubled) {
    return [mark("warn"), `${countOf(troubled, "device needs", "devices need")} attention`];
  }
  return outOfLimits === 0 && troubled === 0 ? [mark("well"), "All is well"] : "Overview";
}

/**
 * @param {Api.Overview} overview
 * @param {number | undefined} troubled
 * @param {number | undefined} outOfLimits
 */
function describeDevices({ devices, alarms_open: openAlarms }, troubled, outOfLimits) {
  if (troubled) {
    const verb = troubled === 1 ? "needs" : "need";
    return `${formatFixed(troubled)} of ${countOf(Math.max(devices.known, troubled), "device")} ${verb} attention.`;
  }
  const known = `${countOf(devices.known, "device is", "devices are")} known`;
  if (openAlarms || outOfLimits !== 0 || troubled !== 0) {
    return `${known}.`;
  }
  return devices.known === 1 ? `${known}, and it is healthy.` : `${known}, and none needs attention.`;
}

/**
 * @param {Api.Overview} overview
 * @param {number | undefined} troubled
 * @param {number | undefined} outOfLimits
 */
function summarize(overview, troubled, outOfLimits) {
  if (isUnused(overview)) {
    return "This page updates automatically when the first row arrives.";
  }
  if (isLimited) {
    return describeDevices(overview, troubled, outOfLimits);
  }
  if (["starting", "stopping"].includes(overview.state)) {
    return `Edgewater is ${overview.state}.`;
  }
  if (!isRunning(overview)) {
    return "The tables can be queried, but no new data arrives. To start again:";
  }
  const freshS = overview.lake.fresh_s;
  const freshness = freshS == null ? "" : ` A reading can be queried ${formatDuration(freshS)} after it was measured.`;
  return describeDevices(overview, troubled, outOfLimits) + freshness;
}

/**
 * Return the devices that need attention, as the page Devices lists them. The count is undefined until it is known.
 * @param {Api.Overview} overview
 */
function useTroubledDevices(overview) {
  const isWanted = isRunning(overview) && (!isUnused(overview) || overview.alarms_open > 0);
  /** @type {() => Promise<Api.DeviceList>} */
  const load = () => get("devices", { state: "trouble", rows: DEVICES_LISTED });
  const { data, error, reload } = useRequest(isWanted ? load : null, [overview.needs.length], { refreshS: REFRESH_S });
  if (!isWanted) {
    return { count: 0, devices: [] };
  }
  return { count: data?.count, devices: data?.devices ?? [], error, reload };
}

/** @param {{ heading: Children, children?: Children }} props */
function Top({ heading, children }) {
  return html`
    <div class="top">
      <h1 id="well" aria-live="polite">${heading}</h1>
      <p class="soft" id="sum">${children}</p>
    </div>
  `;
}

/** @param {{ overview: Api.Overview, isOffline: boolean }} props */
function StackOverview({ overview, isOffline }) {
  const troubled = useTroubledDevices(overview);
  const problems = listProblems(overview, troubled.devices);
  const hasData = overview.has_lake && !isUnused(overview);
  const fleet = useFleetSummary(hasData);
  const outOfLimits = hasData ? fleet.data?.out_of_limits : 0;
  const hasEnded = !isRunning(overview) && !["starting", "stopping"].includes(overview.state);
  const mqttUrl = overview.places.find(({ name }) => name === "MQTT")?.place ?? "";
  const showsDelays = isLimited || !overview.needs.length;
  const showsTopics = needsFirstMapping(overview);
  const notes = overview.notes.filter(({ kind }) => !showsTopics || kind !== "unread topics");
  return html`
    <${Top} heading=${isOffline ? "Status unknown" : describeHealth(overview, problems, outOfLimits, troubled.count)}>
      ${summarize(overview, troubled.count, outOfLimits)}
    <//>
    ${hasEnded && html`<section id="start"><${StackCommand} text="edgewater up" /></section>`}
    ${showsTopics && html`<${UnreadTopics} topics=${overview.unread_topics} />`}
    ${!isLimited && isUnused(overview) && html`<${FirstSteps} mqttUrl=${mqttUrl} />`}
    ${showsDelays && html`<${Warnings} id="delays" sentences=${listPipelineDelays(overview)} />`}
    <${OpenAlarms} overview=${overview} />
    <${NeedsAttention} problems=${problems} hasDevices=${Boolean(troubled.count)} />
    <${ErrorNotice} error=${troubled.error} reload=${troubled.reload} />
    <${Notices} id="warnings" title="Warnings" level="warn" notices=${overview.warnings} />
    <${CurrentValues} ...${fleet} />
    ${hasData && html`<${Dashboards} />`}
    <${Notices} id="notes" title="Notes" level="idle" notices=${notes} />
    ${!isLimited && isRunning(overview) && !isUnused(overview) && html`<${Throughput} overview=${overview} />`}
    ${!isLimited && html`<${Services} overview=${overview} />`}
  `;
}

function OverviewPage() {
  const { overview, isOffline } = useStore(status);
  if (!overview) {
    return html`<${Top} heading=${isOffline ? "Status unknown" : "Edgewater"} />`;
  }
  if ("nothing" in overview) {
    return html`<${Top} heading="Nothing is running here">${overview.nothing}<//>`;
  }
  return html`<${StackOverview} overview=${overview} isOffline=${isOffline} />`;
}

/** Return the first dashboard that has a panel for this user. */
async function findFirstDashboard() {
  /** @type {{ dashboards: Api.ListedDashboard[] }} */
  const { dashboards } = await get("dashboards", {}, LANDING_TIMEOUT_S);
  return dashboards.find(({ panels }) => panels > 0);
}

/** A customer who asks for no particular page lands on their dashboard, or on the overview if none can be found. */
async function start() {
  if (isLimited && location.pathname.endsWith("/")) {
    const { data: dashboard } = await settle(findFirstDashboard());
    if (dashboard) {
      location.replace(getDashboardUrl(dashboard.id));
      return;
    }
  }
  showPage(OverviewPage, { showsDelays: false });
}

start();
