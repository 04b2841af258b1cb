// Draws markers and tracks with Leaflet. Leaflet treats a string as HTML, so it gets only DOM nodes.

import { formatFixed } from "../../../shared/numbers.js";
import { swatch } from "../../../shared/plot_legend.js";
import { describeStyle } from "../../../shared/plot_options.js";
import { html, render } from "../../../shared/preact.js";
import { loadStyles } from "../../../shared/styles.js";
import { alarmText, deviceLink, moment, OLD_S, safeText, severityMark } from "../../../shared/text.js";
import { formatAgo, formatDateAndTime, now } from "../../../shared/time.js";

/** @typedef {Api.MapMarker & { place: L.LatLng, style: number }} Placed `style` is that of its track, or -1. */

export const TILES = globalThis.consoleSettings?.map_tiles;
export const leafletLoaded = Promise.all([
  import(new URL("../../../vendor/leaflet/leaflet.js", import.meta.url).href),
  loadStyles(new URL("../../../vendor/leaflet/leaflet.css", import.meta.url)),
  loadStyles(new URL("../../../styles/map.css", import.meta.url)),
]);

const ZOOM_MAX = 18;
/** @type {L.FitBoundsOptions} The names stand above their dots, so they need room at the top. */
const FIT_OPTIONS = { paddingTopLeft: [48, 56], paddingBottomRight: [48, 24], maxZoom: 16, animate: false };
// Whole zoom levels could leave the devices in a quarter of the map's area.
const ZOOM_SNAP = 0.1;
const LABELS_MAX = 12;
/** Dots that are closer would hide each other, so they become one. */
const GROUP_PIXELS = 14;
const GROUP_NAMES_MAX = 4;
/** From the centre of a dot to its name. */
const NAME_GAP = 14;
const POPUP_MARGIN = 6;
const POPUP_OPTIONS = { maxWidth: 240, maxHeight: 180, autoPan: false };
const RADIANS = Math.PI / 180;

/** @param {Children} content */
function toNode(content) {
  const node = document.createElement("div");
  render(content, node);
  return node;
}

/** @param {Api.MapMarker} marker */
function describeMarker({ device, label, latitude, longitude, at, open_alarms: alarms }) {
  return html`
    <p><strong>${deviceLink(device, label)}</strong></p>
    <p>${formatFixed(latitude, 6)}, ${formatFixed(longitude, 6)}</p>
    <p class="soft">${at == null ? "Registered position" : [moment(at), `, ${formatAgo(at)}`]}</p>
    ${alarms.map((alarm) => html`<p>${severityMark(alarm.severity)}${alarmText(alarm)}</p>`)}
  `;
}

/**
 * Return a function that shifts a longitude by whole turns, so that devices on both sides of 180° are side by side.
 * @param {number[]} longitudes
 */
function makeShift(longitudes) {
  const sum = (/** @type {(angle: number) => number} */ project) =>
    longitudes.reduce((total, longitude) => total + project(longitude * RADIANS), 0);
  const centre = Math.atan2(sum(Math.sin), sum(Math.cos)) / RADIANS;
  return (/** @type {number} */ longitude) => 360 * Math.round((centre - longitude) / 360);
}

/**
 * Group the markers that would lie on top of each other. The most urgent of a group stays its first.
 * @param {Placed[]} markers
 * @param {L.Map} map
 */
function groupMarkers(markers, map) {
  /** @type {{ point: L.Point, members: Placed[] }[]} */
  const groups = [];
  for (const marker of markers) {
    const point = map.project(marker.place);
    const near = groups.find((group) => group.point.distanceTo(point) < GROUP_PIXELS);
    if (near) {
      near.members.push(marker);
    } else {
      groups.push({ point, members: [marker] });
    }
  }
  return groups.map(({ members }) => members);
}

/** Owns a Leaflet map. It keeps everything in view until the user moves it. */
export class LeafletMap {
  /** @type {Map<string, L.CircleMarker>} By their first device. They outlast a refresh, so that a popup stays. */
  #dots = new Map();
  /** @type {Placed[]} */
  #markers = [];
  /** @type {L.Popup | null} */
  #popup = null;
  #tracks = L.featureGroup();
  #isMovingItself = false;
  #isMoved = false;
  #map;
  #onMoved;
  #observer;

  /**
   * @param {HTMLElement} element
   * @param {(isMoved: boolean) => void} onMoved
   * @param {(hasFailed: boolean) => void} onTiles
   */
  constructor(element, onMoved, onTiles) {
    // The wheel and one finger scroll the page, until the map is clicked. A zoom's animation would outlast `remove()`.
    const dragging = !matchMedia("(pointer: coarse)").matches;
    const options = {
      scrollWheelZoom: false,
      dragging,
      zoomAnimation: false,
      fadeAnimation: false,
      trackResize: false,
      zoomSnap: ZOOM_SNAP,
    };
    const renderer = L.svg();
    const map = L.map(element, { ...options, renderer, maxZoom: ZOOM_MAX, attributionControl: false });
    map.on("click popupopen", () => {
      map.scrollWheelZoom.enable();
      map.dragging.enable();
    });
    map.on("blur", () => {
      map.scrollWheelZoom.disable();
      if (!dragging) {
        map.dragging.disable();
      }
    });
    map.on("movestart", () => this.#isMovingItself || this.#setMoved(true));
    // The first view ends its zoom before Leaflet can draw on the map.
    map.whenReady(() => map.on("zoomend", () => this.#drawDots()));
    map.on("moveend tooltipopen", () => this.#revealNames());
    map.on("popupopen", ({ popup }) => {
      this.#popup = popup;
      this.#revealPopup();
    });

    if (TILES) {
      // OpenStreetMap refuses requests without a referrer.
      const tiles = L.tileLayer(TILES.url, { referrerPolicy: "origin" }).addTo(map);
      tiles.on("loading", () => onTiles(false)).on("tileerror", () => onTiles(true));
    }
    L.control.scale({ imperial: false }).addTo(map);
    // Layers are added in this order when the map gets its first view, and a line needs its renderer by then.
    renderer.addTo(map);
    this.#tracks.addTo(map);
    this.#map = map;
    this.#onMoved = onMoved;
    this.#observer = new ResizeObserver(() => {
      map.invalidateSize({ pan: false });
      this.#follow();
    });
    this.#observer.observe(element);
  }

  /** @param {Api.MapResult} result */
  draw({ markers, tracks }) {
    const ends = tracks.map(({ parts }) => parts.flat().slice(-1)[0][1]);
    const getShift = makeShift([...markers.map(({ longitude }) => longitude), ...ends]);

    this.#tracks.clearLayers();
    for (const [style, track] of tracks.entries()) {
      this.#drawTrack(track, style, getShift(ends[style]));
    }
    this.#markers = markers.map((marker) => ({
      ...marker,
      place: L.latLng(marker.latitude, marker.longitude + getShift(marker.longitude)),
      style: tracks.findIndex(({ device }) => device === marker.device),
    }));
    // The groups depend on the zoom, so the map needs its view first.
    this.#follow();
    this.#drawDots();
    if (!this.#isMoved) {
      this.#revealPopup();
    }
  }

  #drawDots() {
    const groups = groupMarkers(this.#markers, this.#map);
    const firstDevices = new Set(groups.map(([{ device }]) => device));
    for (const [device, dot] of this.#dots) {
      if (!firstDevices.has(device)) {
        dot.remove();
        this.#dots.delete(device);
      }
    }
    for (const group of groups.reverse()) {
      const dot = this.#placeDot(group[0]);
      const hasNames = this.#markers.length <= LABELS_MAX;
      styleDot(dot, group, hasNames);
      labelDot(dot, group, hasNames);
    }
    this.#revealNames();
  }

  /** Move the names that the frame or the zoom buttons would cut off: sideways, or below their dots. */
  #revealNames() {
    const frame = this.#map.getContainer().getBoundingClientRect();
    const buttons = this.#map.zoomControl.getContainer()?.getBoundingClientRect();
    for (const dot of this.#dots.values()) {
      const name = dot.getTooltip()?.getElement();
      if (!name?.isConnected || name.classList.contains("map-count")) {
        continue;
      }
      name.style.translate = "";
      if (this.#map.getBounds().contains(dot.getLatLng())) {
        const box = name.getBoundingClientRect();
        const down = box.top < frame.top ? box.height + 2 * NAME_GAP : 0;
        const leftEdge = buttons && box.top + down < buttons.bottom ? buttons.right + POPUP_MARGIN : frame.left;
        const right = Math.max(leftEdge - box.left, Math.min(0, frame.right - box.right));
        name.style.translate = `${right}px ${down}px`;
      }
    }
  }

  /**
   * @param {Api.MapTrack} track
   * @param {number} style
   * @param {number} shift
   */
  #drawTrack({ label, parts }, style, shift) {
    const { colourName, isDashed } = describeStyle(style);
    // A fix between two gaps is a line of no length, which is drawn as a dot.
    const lines = parts.map((part) =>
      (part.length > 1 ? part : [...part, ...part]).map(([latitude, longitude]) =>
        L.latLng(latitude, longitude + shift),
      ),
    );
    const options = { color: `var(--${colourName})`, dashArray: isDashed ? "6 6" : undefined, className: "map-track" };
    const line = L.polyline(lines, options).addTo(this.#tracks);

    line.on("click", ({ latlng }) => {
      const measure = (/** @type {number[]} */ point) => latlng.distanceTo([point[0], point[1]]);
      const [latitude, longitude, at] = parts.flat().reduce((a, b) => (measure(b) < measure(a) ? b : a));
      const content = toNode(html`<p>${safeText(label)}</p><p class="soft">${formatDateAndTime(at)}</p>`);
      this.#map.openPopup(content, [latitude, longitude + shift], POPUP_OPTIONS);
    });
  }

  /** @param {Placed} marker */
  #placeDot({ device, place }) {
    let dot = this.#dots.get(device);
    if (!dot) {
      dot = L.circleMarker(place, { className: "map-marker" }).addTo(this.#map);
      dot.bindPopup(document.createElement("div"), POPUP_OPTIONS);
      this.#dots.set(device, dot);
    }
    return dot.setLatLng(place);
  }

  /** Leaflet's own panning to a popup would count as the user's move, which ends following. */
  #revealPopup() {
    const box = this.#popup?.isOpen() && this.#popup.getElement()?.getBoundingClientRect();
    if (!box) {
      return;
    }
    const frame = this.#map.getContainer().getBoundingClientRect();
    const measureOverhang = (/** @type {"left" | "top"} */ start, /** @type {"right" | "bottom"} */ end) =>
      Math.min(box[start] - frame[start] - POPUP_MARGIN, Math.max(0, box[end] - frame[end] + POPUP_MARGIN));
    const overhang = L.point(measureOverhang("left", "right"), measureOverhang("top", "bottom"));
    this.#moveItself(() => this.#map.panBy(overhang, { animate: false }));
  }

  /** @param {() => void} move */
  #moveItself(move) {
    this.#isMovingItself = true;
    move();
    this.#isMovingItself = false;
  }

  /** @param {boolean} isMoved */
  #setMoved(isMoved) {
    this.#isMoved = isMoved;
    this.#onMoved(isMoved);
  }

  #follow() {
    if (!this.#isMoved) {
      this.fit();
    }
  }

  fit() {
    const bounds = this.#tracks.getBounds();
    for (const { place } of this.#markers) {
      bounds.extend(place);
    }
    this.#moveItself(() => this.#map.fitBounds(bounds, FIT_OPTIONS));
    this.#setMoved(false);
  }

  remove() {
    this.#observer.disconnect();
    this.#map.remove();
  }
}

/**
 * A dot is larger if it has an alarm or several devices. An old fix is hollow, unless the dot shows a count.
 * @param {L.CircleMarker} dot
 * @param {Placed[]} group
 * @param {boolean} hasNames
 */
function styleDot(dot, group, hasNames) {
  const [{ open_alarms: alarms, style }] = group;
  const [alarm] = alarms;
  const isShared = group.length > 1;
  const ownColour = style < 0 || isShared ? "ink" : describeStyle(style).colourName;
  const alarmColour = alarm?.severity === "critical" ? "state-red" : "state-orange";
  const colour = `var(--${alarm ? alarmColour : ownColour})`;
  const isOld = (hasNames || !isShared) && group.every(({ at }) => at != null && now() - at >= OLD_S);
  const [color, fillColor] = isOld ? [colour, "var(--page)"] : ["var(--page)", colour];
  dot.setStyle({ color, fillColor, fillOpacity: 1, weight: isOld ? 3 : 2 });
  dot.setRadius(alarm || isShared ? 11 : 8).bringToFront();
  dot.getPopup()?.setContent(() => toNode(group.map((marker) => html`<section>${describeMarker(marker)}</section>`)));
}

/** @param {Placed[]} group */
function listNames(group) {
  const names = group.slice(0, GROUP_NAMES_MAX).map(({ label, style, open_alarms: [alarm] }) => {
    const key = group.length > 1 && style >= 0 && swatch(style);
    return html`<div>${alarm && severityMark(alarm.severity)}${key}${safeText(label)}</div>`;
  });
  return [names, group.length > names.length && `and ${formatFixed(group.length - names.length)} more`];
}

/**
 * Without room for all names, a dot has its name under the pointer, or the count of its devices.
 * @param {L.CircleMarker} dot
 * @param {Placed[]} group
 * @param {boolean} hasNames
 */
function labelDot(dot, group, hasNames) {
  const hasCount = !hasNames && group.length > 1;
  const content = () => toNode(hasCount ? formatFixed(group.length) : listNames(group));
  /** @type {L.TooltipOptions} */
  const options = hasCount
    ? { permanent: true, direction: "center", className: "map-count" }
    : { permanent: hasNames, direction: "top", offset: [0, -8] };
  const present = dot.getTooltip();
  if (present && present.options.permanent === options.permanent && present.options.direction === options.direction) {
    present.setContent(content);
  } else {
    dot.unbindTooltip().bindTooltip(content, options);
  }
}
