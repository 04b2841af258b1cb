"use strict";
// Code that all pages share: DOM helpers, formatting, tables, API requests, live updates and the navigation.

/** Create an element. Strings become text nodes and are never parsed as HTML, so device names cannot inject markup. */
function h(tag, props, ...children) {
  const [name, ...classes] = tag.split(".");
  const el = document.createElement(name);
  if (classes.length) el.className = classes.join(" ");
  for (const [key, value] of Object.entries(props || {})) {
    if (value == null || value === false) continue;
    if (key.startsWith("on")) el.addEventListener(key.slice(2), value);
    else el.setAttribute(key, value === true ? "" : value);
  }
  el.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return el;
}
const $ = (selector) => document.querySelector(selector);
/** Replace an element's children. If it had the keyboard focus, focus the new control at the same position. */
function fill(where, ...children) {
  const el = typeof where === "string" ? $(where) : where, controls = "a, button, input, select, summary";
  const focusIndex = el.contains(document.activeElement) ? [...el.querySelectorAll(controls)].indexOf(document.activeElement) : -1;
  el.replaceChildren(...children.flat(Infinity).filter((child) => child != null && child !== false));
  if (focusIndex < 0) return;
  const now = el.querySelectorAll(controls);
  now[Math.min(focusIndex, now.length - 1)]?.focus({ preventScroll: true });
}

/** Wrap untrusted text: isolate its writing direction, and make invisible characters visible. */
const safeText = (text) => h("bdi", {}, String(text).replace(/[\u0000-\u001f\u007f-\u009f\u200b\u200e\u200f\u202a-\u202e\u2066-\u2069]/g, "\ufffd"));
const safeLines = (text) => String(text).split("\n").flatMap((line, i) => [i ? "\n" : "", safeText(line)]);
const deviceUrl = (name) => "device.html?id=" + encodeURIComponent(name);
const deviceLink = (name, called = name) => h("a", { href: deviceUrl(name), title: name }, name ? safeText(called) : "(no name)");
const mark = (level) => h("span.mark." + level, { "aria-hidden": "true" });

let skew = 0; // How far the server's clock is ahead of the browser's, in milliseconds.
const now = () => Date.now() + skew;
const formats = []; // Cached by number of digits, because creating a formatter is slow.
const num = (n, digits = 0) => (n == null ? "–" : (formats[digits] ||= new Intl.NumberFormat("en", { maximumFractionDigits: digits, minimumFractionDigits: digits })).format(n));
const short = (n) => (n >= 1e6 ? num(n / 1e6, 1) + " million" : num(n));
const phone = (text) => h("span.phone", {}, text); // Shown only on phones, where tables have no header row.
const formatValue = (n) => (n == null ? "–" : num(n, Math.abs(n) >= 100 ? 0 : Math.abs(n) >= 10 ? 1 : 2));
const count = (n, item, many = item + "s") => `${num(n)} ${n === 1 ? item : many}`;
function span(ms) {
  const s = ms / 1000, m = Math.round(s / 60), hours = Math.round(m / 60);
  return s < 10 ? num(s, s % 1 ? 1 : 0) + " s" : s < 60 ? num(s) + " s" : m < 100 ? m + " min" : hours < 48 ? hours + " h" : Math.round(hours / 24) + " days";
}
/** Format an age. Less than a minute is "now", so that the text does not change constantly. */
const ago = (at) => (at == null ? "never" : now() - at < 60e3 ? "now" : span(now() - at) + " ago");
/** The zone of all times on the pages: the console's setting (from settings.js), or the browser's if none is set or the browser does not know it. */
const zone = (() => {
  const configured = globalThis.consoleSettings?.timezone;
  try { if (configured && new Intl.DateTimeFormat("en", { timeZone: configured })) return configured; } catch { /* unknown to this browser */ }
  return Intl.DateTimeFormat().resolvedOptions().timeZone;
})();
const timeFormat = (options) => new Intl.DateTimeFormat("en-GB", { ...options, timeZone: zone });
const clock = timeFormat({ hour: "2-digit", minute: "2-digit", second: "2-digit" });
const dayAndTime = timeFormat({ day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });
const day = timeFormat({ day: "numeric", month: "short", year: "numeric" });
const when = (at) => h("time", { datetime: new Date(at).toISOString(), title: `${day.format(at)}, ${clock.format(at)} ${zone}` },
  now() - at < 12 * 3600e3 ? clock.format(at).slice(0, 5) : dayAndTime.format(at));

/** Build a table. On a phone, each row folds into a grid by its columns' slots (a b / c d / e). Explicit roles keep it accessible. */
function table(caption, columns, rows, empty = "Nothing here.", fold = true) {
  if (!rows.length) return h("p.soft", {}, empty);
  return h(fold ? "table.fold" : "table", { role: "table", "aria-label": caption },
    h("thead", { role: "rowgroup" }, h("tr", { role: "row" }, columns.map((c) => h("th" + (c.num ? ".num" : "") + (c.slot === "w" ? ".w" : ""), { role: "columnheader", scope: "col" }, c.head || h("span.unseen", {}, c.name || ""))))),
    h("tbody", { role: "rowgroup" }, rows.map((row) => h("tr", { role: "row" }, columns.map((c) => cell(c, row))))));
}
const cell = (c, row) => h("td" + (c.num ? ".num" : "") + (c.tight ? ".tight" : "") + (c.cut ? ".cut" : "") + (c.slot ? "." + c.slot : ""), { role: "cell" }, c.cell(row));

/** Quote a word for the shell. `dirOption` returns the --dir option, unless the directory is the default. */
const shell = (word) => (/^[\w.:@%+/-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
const dirOption = () => (!overview || overview.directory === "edgewater-data" ? "" : ` --dir ${shell(overview.directory)}`);
/** Show a shell command with a button that copies it. */
function command(text) {
  return h("div.cmd", {}, h("code", { tabindex: "0", "aria-label": "command" }, text),
    h("button.plain", { type: "button", onclick: () => { navigator.clipboard?.writeText(text); showToast("Copied"); } }, "Copy"));
}
let toastTimer;
/** Show a short confirmation, optionally with the equivalent shell command. */
function showToast(text, equivalent) {
  fill(".told", h("span", {}, text), equivalent && h("code", {}, equivalent), equivalent && h("button", { type: "button", onclick: () => { navigator.clipboard?.writeText(equivalent); showToast("Copied"); } }, "Copy"));
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => fill(".told"), equivalent ? 10000 : 4000);
}

/** Draw a sparkline. A missing value is a gap. */
function spark(values) {
  const max = Math.max(...values, 1e-9);
  const lines = [[]];
  values.forEach((v, i) => (v == null ? lines.push([]) : lines.at(-1).push(`${i} ${(30 - (v / max) * 28).toFixed(1)}`)));
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  for (const [name, value] of Object.entries({ viewBox: `0 0 ${values.length - 1} 32`, preserveAspectRatio: "none", class: "spark", "aria-hidden": "true" })) svg.setAttribute(name, value);
  for (const points of lines.filter((item) => item.length > 1)) {
    const area = document.createElementNS(svg.namespaceURI, "path"), line = area.cloneNode(), from = points[0].split(" ")[0], to = points.at(-1).split(" ")[0];
    line.setAttribute("d", "M" + points.join("L"));
    area.setAttribute("d", `M${from} 32L${points.join("L")}L${to} 32Z`); area.setAttribute("class", "area");
    svg.append(area, line);
  }
  return svg;
}

// --- requests, and their loading and failure states --------------------------------------------------
const LOADING_AFTER_MS = 300, SLOW_AFTER_MS = 5e3, READ_TIMEOUT_MS = 90e3;
const loadingNote = h("p.loading", { role: "status" }), failureNotes = h("div.failures", { role: "alert" });
const pendingLoads = new Set(), shownFailures = new Map();
let refreshesRunning = 0;

/** Show "Loading" until `promise` settles, and return its result. Periodic refreshes are shown only when they are slow. */
async function whileLoading(promise) {
  const wait = { since: performance.now(), quietMs: refreshesRunning ? SLOW_AFTER_MS : LOADING_AFTER_MS };
  const timers = [wait.quietMs, SLOW_AFTER_MS].map((ms) => setTimeout(drawLoading, ms + 10));
  pendingLoads.add(wait);
  try { return await promise; } finally {
    timers.forEach(clearTimeout); pendingLoads.delete(wait);
    setTimeout(drawLoading); // After the caller has had its turn, which may start the next request.
  }
}
function drawLoading() {
  const waits = [...pendingLoads], age = (wait) => performance.now() - wait.since;
  const isShown = waits.some((wait) => age(wait) >= wait.quietMs || (loadingNote.textContent && wait.quietMs === LOADING_AFTER_MS));
  const text = !isShown ? "" : waits.some((wait) => age(wait) >= SLOW_AFTER_MS) ? "Still loading. The server is slow to answer." : "Loading…";
  if (loadingNote.textContent !== text) loadingNote.textContent = text;
}
/** Show a failure at the top of the page, until the next call with the same `what` and no error. */
function reportFailure(what, error) {
  if (shownFailures.get(what) === error?.message) return;
  if (error) shownFailures.set(what, error.message); else shownFailures.delete(what);
  fill(failureNotes, [...shownFailures].map(([title, message]) => h("div.notice.bad", {}, h("p", {}, h("strong", {}, title), " ", safeText(message)))));
  if (shownFailures.size) $("#main").prepend(failureNotes); else failureNotes.remove();
}
addEventListener("unhandledrejection", ({ reason }) => reportFailure("This page is incomplete.", { message: String(reason?.message ?? reason) }));

/** Send a request to the API, and return what `read` makes of the response. Throw an Error with the server's message if it fails. */
async function sendRequest(path, params = {}, options = {}, read) {
  // Only reads time out. A change or an upload may still succeed, and the server limits the time of queries.
  const signal = options.method ? undefined : AbortSignal.timeout(READ_TIMEOUT_MS);
  const unanswered = (message) => (error) => { throw error.name === "AbortError" && !signal?.aborted ? error : new Error(signal?.aborted ? `The console did not answer within ${READ_TIMEOUT_MS / 1000} seconds.` : message); };
  const response = await fetch("api/" + path + "?" + new URLSearchParams(params), { signal, ...options }).catch(unanswered("The console is not responding. Check that `edgewater up` is running."));
  if (response.ok) return read(response).catch(unanswered("The console's answer was cut off."));
  if (response.status === 401) location.assign("signin.html?" + new URLSearchParams({ to: location.pathname + location.search }));
  const { error } = await response.json().catch(() => ({}));
  throw Object.assign(new Error(error || `The console failed (${response.status}); see its log: edgewater logs`), { status: response.status });
}
const data = (path, params, options) => whileLoading(sendRequest(path, params, options, (response) => response.json()));
/** Save the answer to a request as the file `name`. */
async function saveAs(name, path, params, options) {
  const address = URL.createObjectURL(await whileLoading(sendRequest(path, params, options, (response) => response.blob())));
  h("a", { href: address, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(address), 60e3);
}
const submit = (what, body) => data("do/" + what, {}, { method: "POST", body: JSON.stringify(body) });
let meRequest = null;
/** The signed-in user and role, to be awaited like a promise. After a failure, the next use asks again. */
const me = { then: (...handlers) => (meRequest ??= data("me").catch((error) => { meRequest = null; throw error; })).then(...handlers) };
/** Show an error in place of the content that failed to load, with a button if `retry` is given. */
const errorNotice = (error, retry) => h("div.notice.bad", { role: "alert" }, retry && h("h3", {}, "This could not be loaded."), h("pre", {}, error.message), retry && h("p", {}, h("button", { type: "button", onclick: () => retry() }, "Try again")));

// Each page has one event stream. A hidden tab closes it, because browsers allow only six connections per server.
const listeners = [], NOT_UPDATED = "This page could not be updated, and shows older data.";
let overview = null, stream = null, streamFailed = false, lastEventAt = Date.now();
/** Call `draw` with the stack's overview, now and every two seconds. */
function live(draw) { listeners.push(draw); if (overview) draw(overview); }
/** Repeat `work` while the page is live, waiting `pause()` milliseconds after each run. If it throws, the page says that it is out of date. */
function repeatWhileLive(pause, work) {
  let at = Date.now(), busy = false;
  live(async () => {
    if (busy || Date.now() - at < pause()) return;
    busy = true; refreshesRunning++;
    try { await work(); reportFailure(NOT_UPDATED, null); } catch (error) { reportFailure(NOT_UPDATED, error); } finally { busy = false; refreshesRunning--; at = Date.now(); }
  });
}
function listen() {
  stream?.close();
  stream = document.hidden ? null : new EventSource("api/live");
  if (!stream) return;
  lastEventAt = Date.now();
  stream.onerror = () => { streamFailed = true; showConnectionState(); };
  stream.onmessage = (event) => {
    overview = JSON.parse(event.data);
    lastEventAt = Date.now(); skew = overview.at * 1000 - lastEventAt;
    for (const draw of listeners) draw(overview);
    showConnectionState();
  };
}
/** Show a warning while the event stream is down, so that stale data does not look healthy. */
function showConnectionState() {
  const offline = !document.hidden && (Date.now() - lastEventAt > 10e3 || (streamFailed && !overview)), notice = $("#away");
  if (offline && !notice) $("#main").prepend(h("div.notice.warn", { id: "away", role: "alert" }, h("p", {}, overview ? `No connection since ${clock.format(lastEventAt)}. This page shows the data from that time, and reconnects automatically.`
    : "The console has not sent its status, so this page is not live. It keeps trying.")));
  if (!offline) notice?.remove();
  const heading = $("#well"); // Only the overview page has this heading.
  if (offline && heading) { delete heading.dataset.key; fill(heading, "Status unknown"); }
  for (const el of document.querySelectorAll(".live")) el.textContent = offline ? `Not live since ${clock.format(lastEventAt)}` : overview ? `Live, ${clock.format(now())} ${zone}` : "";
}
function checkConnection() {
  showConnectionState();
  if ($("#away") && (!stream || stream.readyState === EventSource.CLOSED)) { const since = lastEventAt; listen(); lastEventAt = since; }
}
document.addEventListener("visibilitychange", listen);
addEventListener("pagehide", () => stream?.close());
addEventListener("pageshow", (event) => { if (event.persisted) listen(); });
setInterval(checkConnection, 2000);

// --- navigation ------------------------------------------------------------------------------------
const PAGES = [["index", "Overview"], ["devices", "Devices"], ["alarms", "Alarms"], ["dashboards", "Dashboards"], ["charts", "Charts"], ["ask", "SQL"], ["deployments", "Deployments"], ["jobs", "Jobs"], ["calls", "Calls"], ["import", "Import"]];
(() => {
  const here = document.body.dataset.page, at = (page) => (page === "index" ? "./" : page + ".html");
  const link = ([page, name]) => h("a", { href: at(page), "aria-current": page === here ? "page" : null }, name);
  const theme = () => { try { return localStorage.getItem("theme") || "auto"; } catch { return "auto"; } };
  const foot = () => h("div.foot", {},
    h("label.small.soft", {}, "Colours", h("select", { onchange: (event) => { try { localStorage.setItem("theme", event.target.value); } catch { /* private window */ } location.reload(); } },
      [["auto", "System"], ["light", "Light"], ["dark", "Dark"]].map(([key, text]) => h("option", { value: key, selected: key === theme() }, text)))),
    h("p.small.soft.live", {}), h("p.small.soft.who", {}));

  document.body.prepend(
    h("a.skip", { href: "#main" }, "Skip to content"),
    h("div.side", {}, h("a.brand", { href: "./" }, "Edgewater"),
      h("button.find", { type: "button", "data-find": true }, "Find", h("kbd.small", {}, "Ctrl K")),
      h("nav", { "aria-label": "Pages" }, PAGES.map(link)), foot()));
  document.body.append(
    h("nav.below", { "aria-label": "Pages" }, PAGES.slice(0, 4).map(link),
      h("details", {}, h("summary", { "aria-current": PAGES.slice(4).some(([page]) => page === here) ? "page" : null }, "More"), h("div", {}, h("a", { href: "#find", "data-find": true }, "Find"), PAGES.slice(4).map(link), foot()))),
    h("div.told", { role: "status" }), loadingNote);

  // The search dialog finds pages and devices from any page.
  const input = h("input", { type: "search", placeholder: "Device, reading or page", "aria-label": "Find", role: "combobox", "aria-expanded": "true", "aria-controls": "found", autocomplete: "off" });
  const results = h("ul", { id: "found", role: "listbox" }), find = h("dialog", { "aria-label": "Find" }, input, results);
  let selected = 0, hits = [];
  const draw = () => {
    selected = Math.min(selected, Math.max(0, hits.length - 1));
    fill(results, hits.length ? hits.map(([name, what, href], i) => h("li", { role: "option", id: "hit" + i, "aria-selected": String(i === selected) }, h("a", { href, tabindex: "-1" }, safeText(name), safeText(what))))
      : h("li.soft", {}, "No matches."));
    input.setAttribute("aria-activedescendant", hits.length ? "hit" + selected : "");
    results.querySelector('[aria-selected="true"]')?.scrollIntoView({ block: "nearest" });
  };
  const search = async () => {
    const text = input.value.trim(), pages = PAGES.filter(([, name]) => name.toLowerCase().includes(text.toLowerCase())).map(([page, name]) => [name, "page", at(page)]);
    hits = pages; draw();
    if (!text) return;
    const { devices = [], error } = await data("devices", { q: text, rows: 8 }).catch((failure) => ({ error: failure }));
    if (input.value.trim() !== text) return; // The user has typed more in the meantime.
    hits = [...pages, ...devices.map((item) => [item.device, item.trouble || "device", deviceUrl(item.device)])]; draw();
    if (error) results.lastChild[hits.length ? "after" : "replaceWith"](h("li.bad", {}, "Devices could not be searched. ", safeText(error.message)));
  };
  const open = () => { if (!find.open) find.showModal(); search(); };
  input.addEventListener("input", () => { selected = 0; search(); });
  input.addEventListener("keydown", (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) { event.preventDefault(); selected = Math.max(0, Math.min(results.children.length - 1, selected + step)); draw(); }
    if (event.key === "Enter") results.children[selected]?.querySelector("a")?.click();
  });
  find.addEventListener("click", (event) => { if (event.target === find) find.close(); });
  document.body.append(find);
  document.addEventListener("keydown", (event) => { if ((event.ctrlKey || event.metaKey) && event.key.toLowerCase() === "k") { event.preventDefault(); open(); } });
  for (const button of document.querySelectorAll("[data-find]")) button.addEventListener("click", (event) => { event.preventDefault(); open(); });
  me.then(({ user }) => { for (const el of document.querySelectorAll(".who")) fill(el, user ? h("a", { href: "signin.html" }, "Signed in as ", safeText(user)) : ""); }, () => {});
  live(({ alarms_open: openCount }) => fill('.side a[href="alarms.html"]', "Alarms", openCount > 0 && h("span.bad", {}, num(openCount))));
  listen();
})();
