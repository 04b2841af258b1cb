// The links to the pages: a side bar, or on a phone a bar at the bottom.

import { canOpen, isLimited } from "./audience.js";
import { useNow } from "./hooks.js";
import { attempt } from "./messages.js";
import { formatFixed } from "./numbers.js";
import { html } from "./preact.js";
import { listPipelineDelays, status, useOverview, useUser } from "./status.js";
import { useStore } from "./store.js";
import { safeText } from "./text.js";
import { formatSecond, zone } from "./time.js";
import { Button, handleValue } from "./widgets.js";

/** @typedef {{ title: string, href: string, pages: string[] }} Link */

/** @type {Link[]} */
const ALL_LINKS = [
  // The bare address takes a limited viewer to their dashboard.
  { title: "Overview", href: isLimited ? "index.html" : "./", pages: ["index"] },
  { title: "Devices", href: "devices.html", pages: ["devices", "device"] },
  { title: "Alarms", href: "alarms.html", pages: ["alarms"] },
  { title: "Dashboards", href: "dashboards.html", pages: ["dashboards", "dashboard"] },
  { title: "Charts", href: "charts.html", pages: ["charts"] },
  { title: "SQL", href: "ask.html", pages: ["ask"] },
  { title: "Deployments", href: "deployments.html", pages: ["deployments"] },
  { title: "Jobs", href: "jobs.html", pages: ["jobs"] },
  { title: "Calls", href: "calls.html", pages: ["calls"] },
  { title: "Import", href: "import.html", pages: ["import"] },
];
export const LINKS = ALL_LINKS.filter((link) => link.pages.every(canOpen));
const LINKS_ON_PHONE = 4;
const THEMES = { auto: "System", light: "Light", dark: "Dark" };

/** @param {Link} link */
function isCurrent(link) {
  return link.pages.includes(document.body.dataset.page ?? "");
}

/** @param {{ links: Link[] }} props */
function Links({ links }) {
  const openAlarms = useOverview()?.alarms_open ?? 0;
  return links.map(
    (link) => html`
      <a href=${link.href} aria-current=${isCurrent(link) ? "page" : null}>
        ${link.title}
        ${link.title === "Alarms" && openAlarms > 0 && html`<span class="bad">${formatFixed(openAlarms)}</span>`}
      </a>
    `,
  );
}

function readTheme() {
  try {
    return localStorage.getItem("theme") ?? "auto";
  } catch {
    return "auto"; // A private window may have no storage.
  }
}

/** @param {string} theme */
function saveTheme(theme) {
  localStorage.setItem("theme", theme);
  location.reload();
}

function LiveState() {
  const { overview, isOffline } = useStore(status);
  const time = useNow();
  if (!overview) {
    return null;
  }
  if (isOffline) {
    return `Not live since ${formatSecond(overview.served_at)}`;
  }
  return `${listPipelineDelays(overview).length ? "Not live" : "Live"}, ${formatSecond(time)} ${zone}`;
}

function Footer() {
  const name = useUser()?.user;
  const signOut = async () => (await import("./sign_out.js")).signOut(name ?? null);
  const leave = () => attempt("You are still signed in.", "You may still be signed in.", signOut);
  const options = Object.entries(THEMES).map(([key, text]) => html`<option value=${key}>${text}</option>`);
  return html`
    <div class="foot small soft">
      <label>Colours<select value=${readTheme()} onChange=${handleValue(saveTheme)}>${options}</select></label>
      <p class="live"><${LiveState} /></p>
      ${name && html`<p class="who"><a href="signin.html">Signed in as ${safeText(name)}</a></p>`}
      ${name && html`<${Button} class="sign-out" onClick=${leave}>Sign out<//>`}
    </div>
  `;
}

/** @param {{ onFind: () => void }} props */
export function SideBar({ onFind }) {
  return html`
    <header class="side">
      <a class="skip" href="#main">Skip to content</a>
      <a class="brand" href="./">Edgewater</a>
      <${Button} class="find" onClick=${onFind}>Find<kbd class="small">Ctrl K</kbd><//>
      <nav aria-label="Pages"><${Links} links=${LINKS} /></nav>
      <${Footer} />
    </header>
  `;
}

/** @param {{ onFind: () => void }} props */
export function BottomBar({ onFind }) {
  const others = LINKS.slice(LINKS_ON_PHONE);
  return html`
    <nav class="bottom-bar" aria-label="Pages">
      <${Links} links=${LINKS.slice(0, LINKS_ON_PHONE)} />
      <details>
        <summary aria-current=${others.some(isCurrent) ? "page" : null}>More</summary>
        <div>
          <${Button} onClick=${onFind}>Find<//>
          <${Links} links=${others} />
          <${Footer} />
        </div>
      </details>
    </nav>
  `;
}
