// The overview: first the plant (alarms, devices that need attention, dashboards), and then the services behind it.

import { get } from "../../shared/api.js";
import { StackCommand } from "../../shared/commands.js";
import { Warnings } from "../../shared/controls.js";
import { useRequest } from "../../shared/hooks.js";
import { countOf, formatDuration, formatFixed } from "../../shared/numbers.js";
import { showPage } from "../../shared/page.js";
import { html } from "../../shared/preact.js";
import { listPipelineDelays, status } from "../../shared/status.js";
import { useStore } from "../../shared/store.js";
import { mark } from "../../shared/text.js";
import { Dashboards, FirstSteps, NeedsAttention, Notices, OpenAlarms } from "./plant.js";
import { Services, Throughput } from "./services.js";

const DEVICES_LISTED = 10;
const REFRESH_S = 10;

/** @param {Api.Overview} overview */
function isRunning({ state, parts }) {
  return state === "running" || (!state && parts.some((part) => part.state === "running"));
}

/** @param {Api.Overview} overview */
function isUnused(overview) {
  return isRunning(overview) && !overview.devices.known && !overview.needs.length;
}

/** @param {Api.Overview} overview */
function describeHealth(overview) {
  const { needs, warnings, alarms_open: openAlarms } = overview;
  if (isUnused(overview)) {
    return "Edgewater is running. No device has sent anything yet.";
  }
  if (needs.length) {
    return `${countOf(needs.length, "problem needs", "problems need")} attention`;
  }
  if (openAlarms) {
    return html`<a href="alarms.html">${countOf(openAlarms, "open alarm")}</a>`;
  }
  if (listPipelineDelays(overview).length) {
    return [mark("warn"), "Data is delayed"];
  }
  return warnings.length ? [mark("warn"), countOf(warnings.length, "warning")] : [mark("well"), "All is well"];
}

/**
 * @param {Api.Overview} overview
 * @param {number} troubled The number of devices that need attention.
 */
function describeDevices({ devices, alarms_open: openAlarms }, troubled) {
  if (troubled) {
    const verb = troubled === 1 ? "needs" : "need";
    return `${formatFixed(troubled)} of ${countOf(devices.known, "device")} ${verb} attention.`;
  }
  const known = `${countOf(devices.known, "device is", "devices are")} known`;
  if (openAlarms) {
    return `${known}.`;
  }
  return devices.known === 1 ? `${known}, and it is healthy.` : `${known}, and none needs attention.`;
}

/**
 * @param {Api.Overview} overview
 * @param {number} troubled
 */
function summarize(overview, troubled) {
  if (isUnused(overview)) {
    return "This page updates automatically when the first row arrives.";
  }
  if (["starting", "stopping"].includes(overview.state)) {
    return `Edgewater is ${overview.state}.`;
  }
  if (!isRunning(overview)) {
    return "The tables can be queried, but no new data arrives. To start again:";
  }
  const freshS = overview.lake.fresh_s;
  const freshness = freshS == null ? "" : ` A reading can be queried ${formatDuration(freshS)} after it was measured.`;
  return describeDevices(overview, troubled) + freshness;
}

/**
 * Return the devices that need attention. The status counts some, but only the list also knows those with an alarm.
 * @param {Api.Overview} overview
 */
function useTroubledDevices(overview) {
  const { known, silent, with_problem: failing, with_stuck_call: stuck } = overview.devices;
  const counted = Math.max(silent + failing, stuck);
  const isWanted = isRunning(overview) && (counted > 0 || overview.alarms_open > 0);
  /** @type {() => Promise<Api.DeviceList>} */
  const load = () => get("devices", { state: "trouble", rows: DEVICES_LISTED });
  const { data } = useRequest(isWanted ? load : null, [], { refreshS: REFRESH_S });
  if (!isWanted) {
    return { count: 0, devices: [] };
  }
  return { count: Math.min(known, Math.max(counted, data?.count ?? 0)), devices: data?.devices ?? [] };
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
  const hasEnded = !isRunning(overview) && !["starting", "stopping"].includes(overview.state);
  const mqttUrl = overview.places.find(({ name }) => name === "MQTT")?.place ?? "";
  return html`
    <${Top} heading=${isOffline ? "Status unknown" : describeHealth(overview)}>
      ${summarize(overview, troubled.count)}
    <//>
    ${hasEnded && html`<section id="start"><${StackCommand} text="edgewater up" /></section>`}
    ${isUnused(overview) && html`<${FirstSteps} mqttUrl=${mqttUrl} />`}
    ${!overview.needs.length && html`<${Warnings} id="delays" sentences=${listPipelineDelays(overview)} />`}
    <${OpenAlarms} overview=${overview} />
    <${NeedsAttention} problems=${overview.needs} troubled=${troubled} />
    <${Notices} id="warnings" title="Warnings" level="warn" notices=${overview.warnings} />
    ${overview.has_lake && !isUnused(overview) && html`<${Dashboards} />`}
    <${Notices} id="notes" title="Notes" level="idle" notices=${overview.notes} />
    ${isRunning(overview) && !isUnused(overview) && html`<${Throughput} overview=${overview} />`}
    <${Services} overview=${overview} />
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

showPage(OverviewPage, { showsDelays: false });
