"use strict";
// What every page has: elements made from text, numbers and times in words, tables, commands to copy, the frame around the page.

/** Make an element. Strings become text and never markup: whatever a device calls itself, it stays text. */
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
/** Put new children into an element. Who works by keyboard keeps the place: the control at the same position has the focus again. */
function fill(where, ...children) {
  const el = typeof where === "string" ? $(where) : where, controls = "a, button, input, select, summary";
  const place = el.contains(document.activeElement) ? [...el.querySelectorAll(controls)].indexOf(document.activeElement) : -1;
  el.replaceChildren(...children.flat(Infinity).filter((child) => child != null && child !== false));
  if (place < 0) return;
  const now = el.querySelectorAll(controls);
  now[Math.min(place, now.length - 1)]?.focus({ preventScroll: true });
}

/** Text from outside: in a box of its own direction, with characters that nobody sees made visible. */
const said = (text) => h("bdi", {}, String(text).replace(/[\u0000-\u001f\u007f-\u009f\u200b\u200e\u200f\u202a-\u202e\u2066-\u2069]/g, "\ufffd"));
const saidLines = (text) => String(text).split("\n").flatMap((line, i) => [i ? "\n" : "", said(line)]);
const deviceAt = (name) => "device.html?id=" + encodeURIComponent(name);
const deviceLink = (name, called = name) => h("a", { href: deviceAt(name), title: name }, name ? said(called) : "(no name)");
const mark = (level) => h("span.mark." + level, { "aria-hidden": "true" });

let skew = 0; // by how much the server's clock is ahead of this one
const now = () => Date.now() + skew;
const formats = []; // one for each number of digits: making them is slow
const num = (n, digits = 0) => (n == null ? "–" : (formats[digits] ||= new Intl.NumberFormat("en", { maximumFractionDigits: digits, minimumFractionDigits: digits })).format(n));
const short = (n) => (n >= 1e6 ? num(n / 1e6, 1) + " million" : num(n));
const phone = (text) => h("span.phone", {}, text); // words that a table's head says on a larger screen
const figure = (n) => (n == null ? "–" : num(n, Math.abs(n) >= 100 ? 0 : Math.abs(n) >= 10 ? 1 : 2));
const count = (n, one, many = one + "s") => `${num(n)} ${n === 1 ? one : many}`;
function span(ms) {
  const s = ms / 1000, m = Math.round(s / 60), hours = Math.round(m / 60);
  return s < 10 ? num(s, s % 1 ? 1 : 0) + " s" : s < 60 ? num(s) + " s" : m < 100 ? m + " min" : hours < 48 ? hours + " h" : Math.round(hours / 24) + " days";
}
/** Below a minute it is "now": figures that change without meaning disturb. */
const ago = (at) => (at == null ? "never" : now() - at < 60e3 ? "now" : span(now() - at) + " ago");
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const dayAndTime = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", year: "numeric" });
const when = (at) => h("time", { datetime: new Date(at).toISOString(), title: `${day.format(at)}, ${clock.format(at)} ${zone}` },
  now() - at < 12 * 3600e3 ? clock.format(at).slice(0, 5) : dayAndTime.format(at));

/** A table; on a phone each row folds into two lines, by the slots a b / c d / e of its columns. Roles stay whatever CSS does to it. */
function table(caption, columns, rows, empty = "Nothing here.", fold = true) {
  if (!rows.length) return h("p.soft", {}, empty);
  return h(fold ? "table.fold" : "table", { role: "table", "aria-label": caption },
    h("thead", { role: "rowgroup" }, h("tr", { role: "row" }, columns.map((c) => h("th" + (c.num ? ".num" : "") + (c.slot === "w" ? ".w" : ""), { role: "columnheader", scope: "col" }, c.head || h("span.unseen", {}, c.name || ""))))),
    h("tbody", { role: "rowgroup" }, rows.map((row) => h("tr", { role: "row" }, columns.map((c) => cell(c, row))))));
}
const cell = (c, row) => h("td" + (c.num ? ".num" : "") + (c.tight ? ".tight" : "") + (c.cut ? ".cut" : "") + (c.slot ? "." + c.slot : ""), { role: "cell" }, c.cell(row));

/** A word as a shell takes it, and the directory for commands where it is not the usual one. */
const shell = (word) => (/^[\w.:@%+/-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
const inDirectory = () => (!last || last.directory === "edgewater-data" ? "" : ` --dir ${shell(last.directory)}`);
/** The command that does the same as the button, to copy. */
function command(text) {
  return h("div.cmd", {}, h("code", { tabindex: "0", "aria-label": "command" }, text),
    h("button.plain", { type: "button", onclick: () => { navigator.clipboard?.writeText(text); tell("Copied"); } }, "Copy"));
}
let telling;
/** Say what was done, and the command that would have done the same. */
function tell(text, same) {
  fill(".told", h("span", {}, text), same && h("code", {}, same), same && h("button", { type: "button", onclick: () => { navigator.clipboard?.writeText(same); tell("Copied"); } }, "Copy"));
  clearTimeout(telling);
  telling = setTimeout(() => fill(".told"), same ? 10000 : 4000);
}

/** A line without axes. A missing value is a gap. */
function spark(values) {
  const max = Math.max(...values, 1e-9);
  const lines = [[]];
  values.forEach((v, i) => (v == null ? lines.push([]) : lines.at(-1).push(`${i} ${(30 - (v / max) * 28).toFixed(1)}`)));
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  for (const [name, value] of Object.entries({ viewBox: `0 0 ${values.length - 1} 32`, preserveAspectRatio: "none", class: "spark", "aria-hidden": "true" })) svg.setAttribute(name, value);
  for (const points of lines.filter((one) => one.length > 1)) {
    const area = document.createElementNS(svg.namespaceURI, "path"), line = area.cloneNode(), from = points[0].split(" ")[0], to = points.at(-1).split(" ")[0];
    line.setAttribute("d", "M" + points.join("L"));
    area.setAttribute("d", `M${from} 32L${points.join("L")}L${to} 32Z`); area.setAttribute("class", "area");
    svg.append(area, line);
  }
  return svg;
}

/** What the server says; an Error with its words otherwise. */
async function get(path, asked = {}, options = {}) {
  const answer = await fetch("api/" + path + "?" + new URLSearchParams(asked), options).catch(() => { throw new Error("The console does not answer. It ends with `edgewater up`."); });
  if (answer.ok) return answer;
  if (answer.status === 401) location.assign("signin.html?" + new URLSearchParams({ to: location.pathname + location.search }));
  const { error } = await answer.json().catch(() => ({}));
  throw Object.assign(new Error(error || `The console failed (${answer.status}); its log says why: edgewater logs`), { status: answer.status });
}
const data = async (path, asked, options) => (await get(path, asked, options)).json();
const submit = (what, body) => data("do/" + what, {}, { method: "POST", body: JSON.stringify(body) });
/** Who is signed in, and whether they may change things. */
const me = data("me");
const wrong = (error) => h("div.notice.bad", {}, h("pre", {}, error.message));

// One stream of events for each page. A hidden tab closes its own: browsers allow six connections to a server.
const heard = [];
let last = null, stream = null, seen = Date.now();
/** Call with what `edgewater status` knows, now and every two seconds. */
function live(draw) { heard.push(draw); if (last) draw(last); }
/** Do it again and again while the page is live, so many milliseconds after it was done. */
function again(pause, work) {
  let at = Date.now(), busy = false;
  live(async () => {
    if (busy || Date.now() - at < pause()) return;
    busy = true;
    try { await work(); } finally { busy = false; at = Date.now(); }
  });
}
function listen() {
  stream?.close();
  stream = document.hidden ? null : new EventSource("api/live");
  if (!stream) return;
  seen = Date.now();
  stream.onmessage = (event) => {
    last = JSON.parse(event.data);
    seen = Date.now(); skew = last.at * 1000 - seen;
    for (const draw of heard) draw(last);
    connected();
  };
}
/** A page that is not live must not look as if all were well. */
function connected() {
  const away = !document.hidden && Date.now() - seen > 10e3, notice = $("#away");
  if (away && !notice) $("#main").prepend(h("div.notice.warn", { id: "away", role: "alert" }, h("p", {}, `No connection since ${clock.format(seen)}. This page shows how it was then, and tries again by itself.`)));
  if (!away) notice?.remove();
  const heading = $("#well"); // of the overview
  if (away && heading) { delete heading.dataset.key; fill(heading, "Nobody knows whether all is well"); }
  for (const el of document.querySelectorAll(".live")) el.textContent = away ? `Not live since ${clock.format(seen)}` : last ? `Live, ${clock.format(now())} ${zone}` : "";
  if (away && (!stream || stream.readyState === EventSource.CLOSED)) { const since = seen; listen(); seen = since; }
}
document.addEventListener("visibilitychange", listen);
addEventListener("pagehide", () => stream?.close());
addEventListener("pageshow", (event) => { if (event.persisted) listen(); });
setInterval(connected, 2000);

// --- the frame -------------------------------------------------------------------------------------
const PAGES = [["index", "Overview"], ["devices", "Devices"], ["alarms", "Alarms"], ["charts", "Charts"], ["ask", "Ask"], ["jobs", "Jobs"], ["calls", "Calls"], ["import", "Import"]];
(() => {
  const here = document.body.dataset.page, at = (page) => (page === "index" ? "./" : page + ".html");
  const link = ([page, name]) => h("a", { href: at(page), "aria-current": page === here ? "page" : null }, name);
  const theme = () => { try { return localStorage.getItem("theme") || "auto"; } catch { return "auto"; } };
  const foot = () => h("div.foot", {},
    h("label.small.soft", {}, "Colours", h("select", { onchange: (event) => { try { localStorage.setItem("theme", event.target.value); } catch { /* private window */ } location.reload(); } },
      [["auto", "As the system"], ["light", "Light"], ["dark", "Dark"]].map(([key, text]) => h("option", { value: key, selected: key === theme() }, text)))),
    h("p.small.soft.live", {}), h("p.small.soft.who", {}));

  document.body.prepend(
    h("a.skip", { href: "#main" }, "Skip to the page"),
    h("div.side", {}, h("a.brand", { href: "./" }, "Edgewater"),
      h("button.find", { type: "button", "data-find": true }, "Find", h("kbd.small", {}, "Ctrl K")),
      h("nav", { "aria-label": "Pages" }, PAGES.map(link)), foot()));
  document.body.append(
    h("nav.below", { "aria-label": "Pages" }, PAGES.slice(0, 4).map(link),
      h("details", {}, h("summary", { "aria-current": PAGES.slice(4).some(([page]) => page === here) ? "page" : null }, "More"), h("div", {}, h("a", { href: "#find", "data-find": true }, "Find"), PAGES.slice(4).map(link), foot()))),
    h("div.told", { role: "status" }));

  // Find: pages and devices from everywhere.
  const input = h("input", { type: "search", placeholder: "Device, reading or page", "aria-label": "Find", role: "combobox", "aria-expanded": "true", "aria-controls": "found", autocomplete: "off" });
  const found = h("ul", { id: "found", role: "listbox" }), find = h("dialog", { "aria-label": "Find" }, input, found);
  let chosen = 0, hits = [];
  const draw = () => {
    chosen = Math.min(chosen, Math.max(0, hits.length - 1));
    fill(found, hits.length ? hits.map(([name, what, href], i) => h("li", { role: "option", id: "hit" + i, "aria-selected": String(i === chosen) }, h("a", { href, tabindex: "-1" }, said(name), said(what))))
      : h("li.soft", {}, "Nothing is called that."));
    input.setAttribute("aria-activedescendant", hits.length ? "hit" + chosen : "");
    found.querySelector('[aria-selected="true"]')?.scrollIntoView({ block: "nearest" });
  };
  const look = async () => {
    const text = input.value.trim(), pages = PAGES.filter(([, name]) => name.toLowerCase().includes(text.toLowerCase())).map(([page, name]) => [name, "page", at(page)]);
    hits = pages; draw();
    if (!text) return;
    const { devices } = await data("devices", { q: text, rows: 8 }).catch(() => ({ devices: [] }));
    if (input.value.trim() !== text) return; // typed on meanwhile
    hits = [...pages, ...devices.map((one) => [one.device, one.trouble || "device", deviceAt(one.device)])]; draw();
  };
  const open = () => { if (!find.open) find.showModal(); look(); };
  input.addEventListener("input", () => { chosen = 0; look(); });
  input.addEventListener("keydown", (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) { event.preventDefault(); chosen = Math.max(0, Math.min(found.children.length - 1, chosen + step)); draw(); }
    if (event.key === "Enter") found.children[chosen]?.querySelector("a")?.click();
  });
  find.addEventListener("click", (event) => { if (event.target === find) find.close(); });
  document.body.append(find);
  document.addEventListener("keydown", (event) => { if ((event.ctrlKey || event.metaKey) && event.key.toLowerCase() === "k") { event.preventDefault(); open(); } });
  for (const button of document.querySelectorAll("[data-find]")) button.addEventListener("click", (event) => { event.preventDefault(); open(); });
  me.then(({ user }) => { for (const el of document.querySelectorAll(".who")) fill(el, user ? h("a", { href: "signin.html" }, "Signed in as ", said(user)) : ""); }, () => {});
  live(({ alarms_open: lasting }) => fill('.side a[href="alarms.html"]', "Alarms", lasting > 0 && h("span.bad", {}, num(lasting))));
  listen();
})();
