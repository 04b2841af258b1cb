// The frame around each page: navigation, search, and the messages about the connection and about failures.

import { loadingText, toApiError } from "./api.js";
import { useWindowEvent } from "./hooks.js";
import { copyText, failures, reportFailure, toast } from "./messages.js";
import { BottomBar, LINKS, SideBar } from "./navigation.js";
import { html, render, useState } from "./preact.js";
import { SearchDialog } from "./search_dialog.js";
import { followStatus, listPipelineDelays, loadUser, status } from "./status.js";
import { useStore } from "./store.js";
import { safeText } from "./text.js";
import { formatSecond } from "./time.js";
import { getDeviceUrl } from "./url.js";
import { Button, Warnings } from "./widgets.js";

function Failures() {
  const byText = new Map([...useStore(failures).values()].map((item) => [item.title + item.message, item]));
  const notices = [...byText.values()].map(
    ({ title, message }) => html`<div class="notice bad"><p><strong>${title}</strong> ${safeText(message)}</p></div>`,
  );
  return notices.length > 0 && html`<div class="failures" role="alert">${notices}</div>`;
}

/** @param {{ showsDelays: boolean }} props */
function ConnectionNotice({ showsDelays }) {
  const { overview, isOffline } = useStore(status);
  if (isOffline) {
    const text = overview
      ? `No connection since ${formatSecond(overview.served_at)}. This page shows the data from that time.`
      : "The console has not sent its status, so this page is not live.";
    return html`<${Warnings} id="away" sentences=${[`${text} It keeps trying.`]} />`;
  }
  return overview && showsDelays && html`<${Warnings} id="delays" sentences=${listPipelineDelays(overview)} />`;
}

function Toast() {
  const { text, command } = useStore(toast) ?? {};
  return html`
    <div class="toast" role="status">
      ${text && html`<span>${text}</span>`}
      ${command && html`<code>${command}</code><${Button} onClick=${() => copyText(command)}>Copy<//>`}
    </div>
  `;
}

function LoadingNote() {
  return html`<p class="loading" role="status">${useStore(loadingText) || null}</p>`;
}

/** @param {{ onClose: () => void }} props */
function FindDialog({ onClose }) {
  const entries = LINKS.map(({ title, href }) => ({
    name: title,
    detail: "page",
    choose: () => location.assign(href),
  }));
  const openDevice = (/** @type {Api.ListedDevice} */ { device }) => location.assign(getDeviceUrl(device));
  return html`
    <${SearchDialog}
      id="find"
      label="Device, reading or page"
      entries=${entries}
      onChooseDevice=${openDevice}
      onClose=${onClose}
    />
  `;
}

/** @param {{ showsDelays: boolean, children: Children }} props */
function Frame({ showsDelays, children }) {
  const [isFinding, setFinding] = useState(false);
  const find = () => setFinding(true);
  useWindowEvent("keydown", (event) => {
    if ((event.ctrlKey || event.metaKey) && event.key.toLowerCase() === "k") {
      event.preventDefault();
      find();
    }
  });
  return html`
    <${SideBar} onFind=${find} />
    <main id="main" tabindex="-1">
      <${ConnectionNotice} showsDelays=${showsDelays} />
      <${Failures} />
      ${children}
    </main>
    <${BottomBar} onFind=${find} />
    <${Toast} />
    <${LoadingNote} />
    ${isFinding && html`<${FindDialog} onClose=${() => setFinding(false)} />`}
  `;
}

/**
 * Show a page. One that explains delays of the data itself passes `showsDelays: false`.
 * @param {() => Children} Page
 */
export function showPage(Page, { showsDelays = true } = {}) {
  addEventListener("unhandledrejection", ({ reason }) => {
    reportFailure("unhandled", "This page is incomplete.", toApiError(reason).message);
  });
  render(html`<${Frame} showsDelays=${showsDelays}><${Page} /><//>`, document.body);
  followStatus();
  loadUser();
}
