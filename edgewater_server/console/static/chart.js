"use strict";
// Time series plots with uPlot. Missing data is drawn as a gap, a band shows the minimum and maximum, dragging zooms in,
// and the plots of a page share their cursor.
const shade = (i) => getComputedStyle(document.documentElement).getPropertyValue(`--s${(i % 6) + 1}`).trim();
const dashed = (i) => i >= 6; // Twelve line styles: six colours, solid and then dashed.
function swatch(i) {
  const el = h("span.swatch"), color = shade(i);
  el.style.background = dashed(i) ? `repeating-linear-gradient(90deg, ${color} 0 4px, transparent 4px 6px)` : color;
  return el;
}
const token = (name) => getComputedStyle(document.documentElement).getPropertyValue("--" + name).trim();

const TIMES = [ // Axis labels: 24-hour clock, day before month, and the date wherever it changes.
  [3600 * 24 * 365, "{YYYY}", null, null, null, null, null, null, 1],
  [3600 * 24 * 28, "{MMM}", "\n{YYYY}", null, null, null, null, null, 1],
  [3600 * 24, "{D} {MMM}", "\n{YYYY}", null, null, null, null, null, 1],
  [3600, "{HH}:{mm}", "\n{D} {MMM} {YYYY}", null, "\n{D} {MMM}", null, null, null, 1],
  [60, "{HH}:{mm}", "\n{D} {MMM} {YYYY}", null, "\n{D} {MMM}", null, null, null, 1],
  [1, "{HH}:{mm}:{ss}", "\n{D} {MMM} {YYYY}", null, "\n{D} {MMM}", null, null, null, 1],
];
const [tickTime, tickDay, tickMonth] = [{ hour: "2-digit", minute: "2-digit" }, { day: "numeric", month: "short" }, { month: "short", year: "numeric" }].map(timeFormat);
/** Axis labels on one line, for small plots: the date takes the place of midnight. */
const compactTimes = (chart, marks, axis, space, step) => (step < 60 ? marks.map((at) => clock.format(at * 1000))
  : marks.map((at) => (step >= 28 * 86400 ? tickMonth : step >= 86400 || tickTime.format(at * 1000) === "00:00" ? tickDay : tickTime).format(at * 1000)));

/** Expand a reading's buckets to the full time grid, as { x, mean, min, max }. Empty buckets become gaps,
 *  unless the neighbouring values are within three times the median interval. Those are connected. */
function fillGrid({ from, to, step }, { at, count, sum, min, max }) {
  const intervals = at.slice(1).map((t, i) => t - at[i]).sort((a, b) => a - b), medianInterval = intervals[intervals.length >> 1] || step;
  const line = { x: [], mean: [], min: [], max: [] }, first = Math.floor(from / step) * step;
  for (let t = first, i = 0; t < to; t += step) {
    const here = at[i] === t, near = i > 0 && i < at.length && at[i] - at[i - 1] <= 3 * medianInterval, none = near ? undefined : null;
    line.x.push(t);
    line.mean.push(here ? sum[i] / count[i] : none); line.min.push(here ? min[i] : none); line.max.push(here ? max[i] : none);
    if (here) i++;
  }
  return line;
}
const stepText = (step) => (step === 1 ? "a second" : step < 60 ? step + " seconds" : step === 60 ? "a minute" : step < 3600 ? step / 60 + " minutes" : step === 3600 ? "an hour" : step < 86400 ? step / 3600 + " hours" : step === 86400 ? "a day (UTC)" : step / 86400 + " days (UTC)");
const columns = (lines) => [lines[0].x, ...lines.flatMap((line) => (line.max ? [line.mean, line.max, line.min] : [line.mean]))];

function drawLimit(chart, value, scale) {
  const { ctx, bbox } = chart, y = Math.round(chart.valToPos(value, "y", true)), pixel = scale * devicePixelRatio;
  if (!(y >= bbox.top && y <= bbox.top + bbox.height)) return;
  ctx.save();
  ctx.strokeStyle = token("bad"); ctx.lineWidth = pixel; ctx.setLineDash([3 * pixel, 4 * pixel]);
  ctx.beginPath(); ctx.moveTo(bbox.left, y); ctx.lineTo(bbox.left + bbox.width, y); ctx.stroke();
  ctx.restore();
}

/** Create a plot. `lines` is [{ x, mean, color, dash }] on one time grid, with `min` and `max` for a band.
 *  The callbacks are onzoom(from, to), in milliseconds, and oncursor(index or null, chart).
 *  A `height` of null fills `where`, with compact axes. `scale` enlarges text and lines, and `limits` are values to mark with a dashed line. */
function plot(where, { lines, unit = "", from, to, height = 220, onzoom, oncursor, sync = "page", axis = true, scale = 1, limits = [] }) {
  const series = [{}], bands = [], isCompact = height === null, size = () => ({ width: where.clientWidth, height: height ?? where.clientHeight });
  for (const line of lines) {
    const at = series.length, fine = { width: 0, pxAlign: 0, points: { show: false }, spanGaps: false };
    series.push({ stroke: line.color, width: 1.5 * scale, dash: line.dash ? [6, 4] : [], pxAlign: 0, spanGaps: false, points: { size: 4 } });
    if (!line.max) continue;
    series.push(fine, { ...fine });
    bands.push({ series: [at + 1, at + 2], fill: line.color + (lines.length > 1 ? "1c" : "30") });
  }
  const font = `${Math.round(12 * scale)}px ${getComputedStyle(document.body).fontFamily}`, soft = token("soft"), line = token("line");
  const axisStyle = { stroke: soft, font, grid: { stroke: line, width: 1 }, ticks: { show: false } };
  const chart = new uPlot({
    ...size(), legend: { show: false }, series, bands, padding: [8 * scale, (isCompact ? 20 : 12) * scale, axis ? 0 : 8 * scale, 0],
    tzDate: (at) => uPlot.tzDate(new Date(at * 1000), zone),
    scales: { x: { min: from / 1000, max: to / 1000 } },
    axes: [{ ...axisStyle, values: isCompact ? compactTimes : TIMES, space: (isCompact ? 68 : 80) * scale, size: axis ? (isCompact ? 24 : 44) * scale : 0, show: axis, grid: { ...axisStyle.grid, show: false } },
      { ...axisStyle, space: isCompact ? (u, index, min, max, pixels) => Math.max(14 * scale, Math.min(40 * scale, pixels / 6)) : height < 150 ? 24 : 40, gap: 8, size: 64 * scale,
        values: (u, marks) => marks.map((v, i) => num(v, Math.max(0, ...marks.map((m) => (String(+m.toFixed(3)).split(".")[1] || "").length))) + (i === marks.length - 1 ? " " + unit : "")) }],
    cursor: { sync: { key: sync, filters: { pub: (type) => type === "mousemove" || type === "mouseleave" } }, y: false, drag: { x: true, y: false, setScale: false }, points: { size: 7 } },
    hooks: {
      draw: [(u) => limits.forEach((value) => drawLimit(u, value, scale))],
      setSelect: [(u) => { if (u.select.width > 4) onzoom?.(u.posToVal(u.select.left, "x") * 1000, u.posToVal(u.select.left + u.select.width, "x") * 1000); u.setSelect({ width: 0, left: 0, top: 0, height: 0 }, false); }],
      setCursor: [(u) => oncursor?.(u.cursor.idx, u)],
    },
  }, columns(lines), where);
  // Translate touch events into mouse events. Vertical swipes still scroll the page (see touch-action in console.css).
  for (const [touch, mouse] of [["touchstart", "mousedown"], ["touchmove", "mousemove"], ["touchend", "mouseup"]]) chart.over.addEventListener(touch, (event) => {
    const { clientX, clientY } = event.changedTouches[0];
    chart.over.dispatchEvent(new MouseEvent(mouse, { clientX, clientY, movementX: 1, bubbles: true, view: window }));
  }, { passive: true });
  const observer = new ResizeObserver(() => { const box = size(); if (box.width && (box.width !== chart.width || box.height !== chart.height)) chart.setSize(box); });
  observer.observe(where);
  chart.hooks.destroy = [() => observer.disconnect()];
  const none = h("p.none", {}, "No values in this time range");
  where.append(none);
  none.hidden = lines.some((item) => item.mean.some((v) => v != null));
  /** Replace the data and the time range, keeping the same lines. */
  chart.renew = (newer, a, b) => { chart.setData(columns(newer), false); chart.setScale("x", { min: a / 1000, max: b / 1000 }); none.hidden = newer.some((item) => item.mean.some((v) => v != null)); };
  return chart;
}
