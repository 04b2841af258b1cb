"use strict";
// Draws one panel of a dashboard: a chart, current values, the result of a query, or the open alarms.
const OLD_VALUE_MS = 10 * 60e3, TIMESTAMP = /^(\d{4}-\d\d-\d\d \d\d:\d\d)(:\d\d)\.\d{6}(Z|[+-]\d\d:\d\d)$/;
const isWall = () => document.body.classList.contains("wall");
const panelTitle = (panel) => panel.title || { chart: panel.readings?.join(", "), value: panel.reading, sql: "Query", alarms: "Open alarms" }[panel.kind];
const distinct = (items) => [...new Set(items)];
const emptyNote = (...text) => h("p.nothing", {}, text);
function formatNumber(n) {
  if (n == null) return "–";
  const size = Math.abs(n);
  if (size >= 1e12 || (size > 0 && size < 0.1)) return n.toPrecision(3);
  return num(n, Number.isInteger(n) || size >= 1000 ? 0 : size >= 10 ? 1 : 2);
}

/** The element of one panel. It keeps its plots between updates, so that they do not flicker or lose the cursor. */
class PanelView {
  #groups = []; // The lines of each plot.
  #plots = [];
  #drawnKey = "";
  #legend = [];
  #leftOut = 0;
  #notes = [];
  #onzoom;

  constructor(panel, onzoom) {
    this.#onzoom = onzoom;
    this.heading = h("h2", {});
    this.aside = h("span.aside", {});
    this.body = h("div.content", {});
    this.footer = h("p.notes", {});
    this.element = h("section.panel", {}, h("header", {}, this.heading, this.aside), this.body, this.footer);
    this.observer = new ResizeObserver(() => requestAnimationFrame(() => this.#fit()));
    this.observer.observe(this.element);
    this.configure(panel);
  }

  /** Apply the panel's title and size. */
  configure(panel) {
    this.panel = panel;
    fill(this.heading, safeText(panelTitle(panel)));
    this.heading.title = this.element.ariaLabel = panelTitle(panel);
    this.element.dataset.kind = panel.kind === "sql" ? panel.show : panel.kind;
    this.element.classList.toggle("narrow", panel.width <= 3);
    this.element.style.setProperty("--width", panel.width);
    this.element.style.setProperty("--height", panel.height);
  }

  /** Draw `result`, which is this panel's part of the server's `answer`. */
  draw(result, answer) {
    this.#leftOut = result.kind === "sql" ? 0 : result.more || 0;
    this.#notes = [result.note];
    this.element.classList.toggle("alert", Boolean(result.values?.some(isOutside)));
    this.element.classList.toggle("single", result.values?.length === 1);
    if (result.error) this.#show(result, () => h("p.problem", {}, mark("bad"), safeLines(result.error)));
    else if (result.kind === "chart") this.#drawReadings(result, answer);
    else if (result.kind === "sql") this.#drawQuery(result, answer);
    else if (result.kind === "value") this.#show(null, () => (result.values.length ? h("ul.values", {}, result.values.map(valueTile)) : emptyNote("No value yet")));
    else this.#show([result, day.format(now())], () => (result.alarms.length ? h("ul.alarms", {}, result.alarms.map(alarmRow)) : emptyNote(mark("well"), "No alarm is open")));
    this.#fit();
  }

  remove() { this.#show(null, () => ""); this.observer.disconnect(); this.element.remove(); }

  /** Replace the content, unless it was drawn from the same `source`. Return whether it was replaced. */
  #show(source, build) {
    const key = JSON.stringify(source), { scrollTop, scrollLeft } = this.body;
    if (source && key === this.#drawnKey) return false;
    this.#drawnKey = key;
    for (const chart of this.#plots.splice(0)) chart.destroy();
    fill(this.aside);
    fill(this.body, build());
    this.body.scrollTo(scrollLeft, scrollTop);
    return true;
  }

  /** Write the notes. Nobody can scroll a wall display, so there the rows that do not fit are hidden and counted. */
  #fit() {
    const rows = [...this.body.querySelectorAll(".values > li, .alarms > li, tbody > tr")];
    const write = (hidden) => fill(this.footer, safeText([this.#leftOut + hidden > 0 && `${num(this.#leftOut + hidden)} more not shown.`, ...this.#notes].filter(Boolean).join(" ")));
    for (const row of rows) row.hidden = false;
    write(0);
    for (let last = rows.length - 1; isWall() && last > 0 && rows[last].offsetTop > rows[0].offsetTop && this.body.scrollHeight > this.body.clientHeight + 1; last--) { rows[last].hidden = true; write(rows.length - last); }
  }

  /** Readings with different units get a plot each, because they cannot share an axis. */
  #drawReadings({ lines }, answer) {
    const manyDevices = distinct(lines.map((line) => line.device)).length > 1, manyNames = distinct(lines.map((line) => line.name)).length > 1;
    const label = (line) => (!manyNames ? line.label : manyDevices ? `${line.label} ${line.name}` : line.name);
    const groups = distinct(lines.map((line) => line.unit)).map((unit) => {
      const members = lines.filter((line) => line.unit === unit);
      const limits = ["low", "high"].map((side) => distinct(members.map((line) => line[side]))).filter((found) => found.length === 1 && found[0] != null).flat();
      return { caption: unit, limits, lines: members.map((line) => ({ ...fillGrid(answer, line), label: label(line), unit, style: lines.indexOf(line) })) };
    });
    this.#drawPlots(groups, answer.from, answer.to, this.#onzoom);
    if (manyNames && !manyDevices && lines[0].device !== answer.device && !this.panel.title.includes(lines[0].label)) this.#notes.push(lines[0].label);
  }

  #drawQuery(result, answer) {
    const { plots, rows: drawnRows, left_out: leftOut } = result.chart, usesRange = ["from", "to"].some((name) => result.parameters.includes(name));
    if ((answer.device || answer.site) && !result.parameters.includes("devices")) this.#notes.push("Not filtered by the selected devices.");
    if (this.panel.show === "table" || !plots.length) {
      if (this.panel.show === "chart" && result.count) this.#notes.push("A chart needs a time column, a number column and at least two points.");
      this.#leftOut = result.count - result.rows.length;
      if (result.more) this.#notes.push("Further rows were not counted.");
      this.#show([result.columns, result.rows], () => (result.rows.length ? queryTable(result) : emptyNote("No rows")));
      return;
    }
    const names = distinct(plots.flatMap((item) => item.lines.map((line) => line.name)));
    const groups = plots.map((item, i) => {
      const x = distinct(item.lines.flatMap((line) => line.points.map(([at]) => at))).sort((a, b) => a - b);
      return { caption: item.name, limits: [], lines: item.lines.map((line) => {
        const byTime = new Map(line.points), label = plots.length > 1 ? `${line.name} ${item.name}`.trim() : line.name || item.name;
        return { x, mean: x.map((at) => byTime.get(at)), label, unit: "", style: names.length > 1 ? names.indexOf(line.name) : i };
      }) };
    });
    // The axis covers the dashboard's range, so that it lines up with the other charts, and any rows outside of it.
    const times = [...groups.flatMap(({ lines }) => [lines[0].x[0], lines[0].x.at(-1)]), ...(usesRange ? [answer.from, answer.to] : [])];
    if (result.count > drawnRows) this.#notes.push(`Only the first ${num(drawnRows)} rows are drawn.`);
    this.#leftOut = leftOut;
    this.#drawPlots(groups, Math.min(...times), Math.max(...times), usesRange ? this.#onzoom : null);
  }

  #drawPlots(groups, from, to, onzoom) {
    if (!groups.length) { this.#show(null, () => emptyNote("No values in this time range")); return; }
    const scale = isWall() ? parseFloat(getComputedStyle(this.element).fontSize) / 14 : 1;
    const shape = [scale, token("page"), Boolean(onzoom), groups.map(({ caption, limits, lines }) => [caption, limits, lines.map((line) => [line.label, line.style])])];
    const areas = groups.map(() => h("div.plot", { role: "img", "aria-label": `${panelTitle(this.panel)} over time` }));
    this.#groups = groups;
    const isNew = this.#show(shape, () => {
      this.#legend = groups.map(({ lines }) => lines.map(() => h("span.ink", {})));
      return [areas, h("ul.legend", {}, groups.map(({ lines }, g) => lines.map((line, i) => h("li", {}, swatch(line.style), safeText(line.label || "(no name)"), this.#legend[g][i]))))];
    });
    groups.forEach((_, g) => this.#showValuesAt(g, this.#plots[g]?.cursor.idx));
    groups.forEach(({ caption, limits, lines }, g) => {
      if (!isNew) { this.#plots[g].renew(lines, from * 1000, to * 1000); return; }
      const styled = lines.map((line) => ({ ...line, color: shade(line.style), dash: dashed(line.style) }));
      areas[g].append(h("span.caption", {}, safeText(caption)));
      this.#plots.push(plot(areas[g], { lines: styled, from: from * 1000, to: to * 1000, height: null, scale, limits, axis: g === groups.length - 1, onzoom, oncursor: (index) => this.#showValuesAt(g, index) }));
    });
  }

  /** Put the values under the cursor into the legend, or the last ones if there is no cursor. */
  #showValuesAt(group, index) {
    const { lines } = this.#groups[group], at = lines[0].x[index];
    lines.forEach((line, i) => fill(this.#legend[group][i], safeText(`${formatNumber(at == null ? line.mean.findLast((v) => v != null) : line.mean[index])} ${line.unit}`.trim())));
    fill(this.aside, at != null && dayAndTime.format(at * 1000));
  }
}

const isOutside = ({ state }) => state === "low" || state === "high";
function valueTile(item) {
  const { device, label, value, at, unit, low, high, state } = item, isText = typeof value === "string", text = isText ? value : formatNumber(value);
  const ageMs = at == null ? 0 : now() - at * 1000, isOld = ageMs >= OLD_VALUE_MS;
  const limits = isOutside(item) ? h("span.bad", {}, mark("bad"), state === "low" ? `below ${low}` : `above ${high}`)
    : state && h("span", {}, low == null ? `at most ${high}` : high == null ? `at least ${low}` : `${low} to ${high}`);
  const figure = h("p.figure", { title: value }, safeText(text), unit && [" ", h("small", {}, safeText(unit))]);
  figure.style.setProperty("--characters", Math.max(4, text.length + unit.length * 0.6 + 0.5)); // Long values get smaller type.
  return h("li" + (isOutside(item) ? ".outside" : "") + (isOld ? ".old" : ""), {}, figure, state && low != null && high != null && high > low ? gauge(item) : h("div.gauge.blank", {}),
    h("p.about", {}, deviceLink(device, label), ageMs >= 60e3 && h(isOld ? "span.warn" : "span", {}, isOld && mark("warn"), `${span(ageMs)} old`), limits));
}
/** Show where a value lies between its limits, which are at 15% and 85% of the width. */
function gauge({ value, low, high, state }) {
  const pointer = h("span", {}), share = value == null ? (state === "low" ? 0 : 100) : 15 + (70 * (value - low)) / (high - low);
  pointer.style.left = Math.max(1, Math.min(99, share)) + "%";
  return h("div.gauge", { "aria-hidden": "true" }, pointer);
}
const alarmRow = (alarm) => h("li", {}, mark(alarm.severity === "critical" ? "bad" : "warn"),
  h("span", {}, h("span.unseen", {}, safeText(alarm.severity ?? ""), ": "), h("a", { href: alarm.confirmed_by ? "alarms.html?which=confirmed" : "alarms.html" }, safeText(alarm.text ?? alarm.rule)),
    alarm.confirmed_by && h("span.soft", {}, ", acknowledged by ", safeText(alarm.confirmed_by))), h("span.soft", {}, alarm.since && when(alarm.since * 1000)));

/** Numbers are rounded and times shortened, with the exact text as a tooltip. */
function queryTable({ columns: fields, rows }) {
  const format = ({ name, number }, i) => {
    const sizes = number ? rows.map((row) => Math.abs(row[i])).filter((size) => size > 0 && size < 1e12) : [], largest = Math.max(0, ...sizes);
    const digits = sizes.every(Number.isInteger) ? null : largest >= 1000 ? 0 : largest >= 10 ? 1 : 2; // The same in all rows, so that they line up.
    return (text) => {
      if (name === "device" && text) return deviceLink(text);
      const time = TIMESTAMP.exec(text);
      if (time) return h("span", { title: text }, time[1], time[2] !== ":00" && time[2], time[3] === "Z" && zone !== "UTC" && " UTC");
      const isRounded = digits != null && text !== "" && Math.abs(text) < 1e12;
      return isRounded ? h("span", { title: text }, largest < 0.1 ? formatNumber(Number(text)) : num(Number(text), digits)) : safeText(text);
    };
  };
  return table("Result", fields.map((field, i) => { const show = format(field, i); return { head: safeText(field.name), num: field.number, cell: (row) => show(row[i]) }; }), rows, "", false);
}
