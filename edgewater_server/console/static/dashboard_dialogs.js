"use strict";
// The dialogs of a dashboard's page: choosing a device, sharing, and the form of one panel.
const KINDS = [["chart", "Chart"], ["value", "Value"], ["sql", "SQL"], ["alarms", "Alarms"]];
const DEFAULT_SIZES = { chart: { width: 6, height: 2 }, value: { width: 3, height: 1 }, sql: { width: 6, height: 2 }, alarms: { width: 6, height: 2 } };
const DEVICES_LISTED = 50, READINGS_LISTED = 24, READINGS_MAX = 12;
const EXAMPLE_SQL = "SELECT device, name, min(min) AS lowest,\n  sum(sum) / sum(count) AS mean, max(max) AS highest\nFROM readings_1m\nWHERE minute >= $from AND minute < $to\n  AND device IN $devices\nGROUP BY ALL\nORDER BY ALL";
const EXAMPLE_CHART_SQL = "SELECT time_bucket($step, minute) AS time, name,\n  sum(sum) / sum(count) AS mean\nFROM readings_1m\nWHERE minute >= $from AND minute < $to\n  AND device IN $devices\nGROUP BY ALL\nORDER BY ALL";
const field = (name, ...controls) => h("div.field", { role: "group", "aria-label": name }, h("span", { "aria-hidden": "true" }, name), controls);
const button = (text, onclick, props = {}) => h("button", { type: "button", onclick, ...props }, text);
const choiceButtons = (options, chosen, choose) => options.map(([key, text]) => button(text, () => choose(key), { "aria-pressed": String(key === chosen) }));

/** Let the user search for a device or one of `sites`. `choose` gets { device, label }, { site }, or {} for the entry `noneText`. */
function chooseDevice(noneText, sites, choose) {
  const dialog = $("#devices"), list = h("ul", {});
  const input = h("input", { type: "search", placeholder: sites.length ? "Find a site or a device" : "Find a device", "aria-label": "Find", autocomplete: "off", oninput: () => search() });
  const entry = (name, what, choice) => h("li", {}, button([safeText(name), safeText(what)], () => { dialog.close(); choose(choice); }));
  async function search() {
    const text = input.value.trim();
    const fixed = [!text && entry(noneText, "", {}), sites.filter((site) => site.toLowerCase().includes(text.toLowerCase())).slice(0, DEVICES_LISTED).map((site) => entry(site, "site", { site }))];
    fill(list, fixed);
    let found;
    try { found = await data("devices", { q: text, rows: DEVICES_LISTED }); } catch (error) { if (input.value.trim() === text) fill(list, fixed, h("li", {}, errorNotice(error, search))); return; }
    if (input.value.trim() !== text) return;
    const devices = found.devices.map(({ device, register }) => ({ device, label: register?.name || device })).sort((a, b) => a.label.localeCompare(b.label));
    fill(list, fixed, devices.map((item) => entry(item.label, item.label === item.device ? "device" : item.device, item)), found.count > devices.length && h("li.soft", {}, `${num(found.count - devices.length)} more. Type to find them.`));
    if (!list.children.length) fill(list, h("li.soft", {}, "No matches."));
  }
  dialog.onkeydown = (event) => {
    const stops = [input, ...list.querySelectorAll("button")], step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) { event.preventDefault(); stops[stops.indexOf(document.activeElement) + step]?.focus(); }
    if (event.key === "Enter" && event.target === input) { event.preventDefault(); stops[1]?.click(); }
  };
  dialog.onclick = (event) => { if (event.target === dialog) dialog.close(); };
  fill(dialog, input, list);
  dialog.showModal();
  search();
}

function openShareDialog(id, view) {
  const dialog = $("#sharing"), link = (name, params) => {
    const input = h("input", { readonly: true, "aria-label": name, value: new URL("dashboard.html?" + new URLSearchParams({ id, ...view, ...params }), location.href) });
    const copy = button("Copy", async () => {
      input.select();
      try { await navigator.clipboard.writeText(input.value); copy.textContent = "Copied"; } catch { copy.textContent = "Press Ctrl-C"; }
    });
    return field(name, h("div.bar.joined", {}, input, copy));
  };
  fill(dialog, h("h2", {}, "Share this dashboard"), h("p.soft", {}, "The links keep the current time range and devices. They work for everyone who may open this console."),
    link("Link", {}), link("Link for a wall display", { wall: "" }),
    h("div.bar", {}, h("a.button", { href: "api/dashboard-export?" + new URLSearchParams({ id }), download: true }, "Export as a file"), h("button.main.end", { type: "button", onclick: () => dialog.close() }, "Done")));
  dialog.showModal();
}

/** Show the form for `original`, or for a new panel if that is null, with a preview. `apply` gets the finished panel.
 *  `fetchPreview(panel)` returns the server's answer for a dashboard with only that panel. */
function openPanelForm(original, fetchPreview, apply) {
  const dialog = $("#panel-form"), state = { kind: "chart", title: "", device: "", sql: EXAMPLE_SQL, show: "table", ...original };
  let readings = original?.readings ?? (original?.reading ? [original.reading] : []), known = [], deviceLabel = state.device, preview = null, latestRequest = 0;
  const kinds = h("span.choice", {}), details = h("div.fields", {}), chips = h("div.bar.chips", {}), previewArea = h("div.preview", {}), problem = h("p.bad", { role: "alert" });
  const title = h("input", { "aria-label": "Title", maxlength: 100, placeholder: "Optional", value: state.title, oninput: () => preview?.configure({ ...preview.panel, title: title.value }) });
  const filter = h("input", { "aria-label": "Find a reading", placeholder: "Find a reading, or type its name", maxlength: 500, autocomplete: "off", oninput: drawChips,
    onkeydown: (event) => { if (event.key === "Enter") { event.preventDefault(); if (filter.value) chips.querySelector("[aria-pressed=false]")?.click(); } } });
  const sql = h("textarea.code", { "aria-label": "SQL", maxlength: 10000, rows: 7, spellcheck: "false", autocapitalize: "off",
    onkeydown: (event) => { if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) drawPreview(); } }, state.sql);

  function buildPanel() {
    const { kind, device, show } = state, { width, height } = original ?? DEFAULT_SIZES[kind];
    return { kind, title: title.value.trim(), width, height, ...{ chart: { readings, device }, value: { reading: readings[0], device }, sql: { sql: sql.value, show }, alarms: {} }[kind] };
  }
  const describeMissing = () => (state.kind === "sql" ? (sql.value.trim() ? "" : "Write a query.") : state.kind !== "alarms" && !readings.length ? "Choose a reading." : "");
  function replacePreview(content) { preview?.remove(); preview = content instanceof PanelView ? content : null; fill(previewArea, preview?.element ?? content); }
  async function drawPreview() {
    const thisRequest = ++latestRequest, panel = buildPanel();
    fill(problem);
    if (describeMissing()) { replacePreview(emptyNote("The preview appears here.")); return; }
    let answer;
    try { answer = await fetchPreview(panel); } catch (error) { if (thisRequest === latestRequest) replacePreview(errorNotice(error, drawPreview)); return; }
    if (thisRequest !== latestRequest) return;
    replacePreview(new PanelView({ ...panel, title: title.value }, null));
    preview.draw(answer.panels[0], answer);
  }
  function toggleReading(name) {
    if (state.kind === "chart" && !readings.includes(name) && readings.length === READINGS_MAX) { fill(problem, `A chart can have at most ${READINGS_MAX} readings.`); return; }
    readings = state.kind === "value" ? [name] : readings.includes(name) ? readings.filter((other) => other !== name) : [...readings, name];
    filter.value = "";
    drawChips(); drawPreview();
  }
  function drawChips() {
    const text = filter.value.trim(), chosen = state.kind === "value" ? readings.slice(0, 1) : readings, matches = known.filter((name) => name.toLowerCase().includes(text.toLowerCase()));
    const names = distinct([...(known.includes(text) ? [text] : []), ...matches.slice(0, READINGS_LISTED), ...chosen, ...(text ? [text] : [])]);
    fill(chips, names.map((name) => button(known.includes(name) || chosen.includes(name) ? safeText(name) : ["Use “", safeText(name), "”"], () => toggleReading(name), { "aria-pressed": String(chosen.includes(name)) })),
      matches.length > READINGS_LISTED && h("span.soft", {}, `${num(matches.length - READINGS_LISTED)} more`));
  }
  async function loadReadings() {
    const { device } = state;
    try {
      const { devices } = await data("devices", { q: device, rows: 1000 });
      if (device !== state.device) return;
      const members = devices.filter((item) => !device || item.device === device);
      known = distinct(members.flatMap((item) => item.readings)).sort();
      drawChips();
    } catch (error) { fill(problem, "The readings could not be listed. ", safeText(error.message)); }
  }
  function change(values) { Object.assign(state, values); drawFields(); drawPreview(); }
  function drawFields() {
    const following = "Follow the dashboard’s selection", pin = ({ device = "", label }) => { deviceLabel = label; change({ device }); loadReadings(); };
    const showAs = (show) => { if ([EXAMPLE_SQL, EXAMPLE_CHART_SQL].includes(sql.value)) sql.value = show === "chart" ? EXAMPLE_CHART_SQL : EXAMPLE_SQL; change({ show }); };
    fill(kinds, choiceButtons(KINDS, state.kind, (kind) => change({ kind })));
    fill(details, state.kind === "alarms" ? h("p.soft", {}, "Lists the open alarms of the selected devices, critical ones first.")
      : state.kind === "sql" ? [field("Query", sql, h("p.soft.small", {}, "Use $from, $to and $step for the dashboard’s time range, and $devices for its selection.")),
        h("div.bar", {}, h("span.choice", { role: "group", "aria-label": "Show as" }, choiceButtons([["table", "Table"], ["chart", "Chart"]], state.show, showAs)), button("Run", drawPreview, { class: "end", title: "Ctrl-Enter" }))]
        : [field("Device", button(h("span", {}, state.device ? safeText(deviceLabel) : following), () => chooseDevice(following, [], pin), { class: "picker", "aria-haspopup": "dialog" })),
          field(state.kind === "chart" ? "Readings" : "Reading", filter, chips)]);
    drawChips();
  }
  function finish(event) {
    event.preventDefault();
    if (describeMissing()) { fill(problem, describeMissing()); return; }
    dialog.close();
    apply(buildPanel());
  }
  dialog.onclose = () => { if (!dialog.open) { latestRequest++; replacePreview(""); } };
  fill(dialog, h("form", { onsubmit: finish }, h("h2", {}, original ? "Edit panel" : "Add a panel"), h("div.fields", {}, field("Kind", kinds), details, field("Title", title)), previewArea,
    h("div.bar", {}, problem, button("Cancel", () => dialog.close(), { class: "end" }), h("button.main", {}, original ? "Apply" : "Add"))));
  drawFields();
  dialog.showModal();
  kinds.querySelector("[aria-pressed=true]").focus();
  drawPreview(); loadReadings();
}
