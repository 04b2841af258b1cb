// Draws markers and tracks with Leaflet. Leaflet treats a string as HTML, so it gets only DOM nodes.

import { formatFixed } from "../../../shared/numbers.js";
import { describeStyle } from "../../../shared/plot_options.js";
import { html, render } from "../../../shared/preact.js";
import { loadStyles } from "../../../shared/styles.js";
import { alarmText, deviceLink, moment, OLD_S, safeText, severityMark } from "../../../shared/text.js";
import { formatAgo, formatDateAndTime, now } from "../../../shared/time.js";

export const TILES = globalThis.consoleSettings?.map_tiles;
export const leafletLoaded = Promise.all([
  import(new URL("../../../vendor/leaflet/leaflet.js", import.meta.url).href),
  loadStyles(new URL("../../../vendor/leaflet/leaflet.css", import.meta.url)),
  loadStyles(new URL("../../../styles/map.css", import.meta.url)),
]);

const ZOOM_MAX = 18;
const FITTED_ZOOM_MAX = 16;
// Whole zoom levels could leave the devices in a quarter of the map's area.
const ZOOM_SNAP = 0.1;
const LABELS_MAX = 12;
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

/** Owns a Leaflet map. It keeps everything in view until the user moves it. */
export class LeafletMap {
  /** @type {Map<string, L.CircleMarker>} They outlast a refresh, so that an open popup stays. */
  #markers = new Map();
  #tracks = L.featureGroup();
  #isFitting = false;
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
    map.on("movestart", () => this.#setMoved(!this.#isFitting));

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
    for (const [device, layer] of this.#markers) {
      if (!markers.some((marker) => marker.device === device)) {
        layer.remove();
        this.#markers.delete(device);
      }
    }
    const layers = markers.map((marker) => this.#placeMarker(marker, marker.longitude + getShift(marker.longitude)));
    // Leaflet creates the elements of layers only once the map has a view.
    this.#follow();

    for (const [index, marker] of [...markers.entries()].reverse()) {
      const style = tracks.findIndex(({ device }) => device === marker.device);
      styleMarker(layers[index], marker, style, markers.length <= LABELS_MAX);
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
      this.#map.openPopup(content, [latitude, longitude + shift]);
    });
  }

  /**
   * @param {Api.MapMarker} marker
   * @param {number} longitude
   */
  #placeMarker({ device, latitude }, longitude) {
    let layer = this.#markers.get(device);
    if (!layer) {
      layer = L.circleMarker([latitude, longitude], { className: "map-marker" }).addTo(this.#map);
      // The map must not jump whenever a refresh updates an open popup.
      layer.bindPopup(document.createElement("div"), { maxWidth: 240 });
      layer.on("popupopen", ({ popup }) => Object.assign(popup.options, { autoPan: false }));
      layer.on("popupclose", ({ popup }) => Object.assign(popup.options, { autoPan: true }));
      this.#markers.set(device, layer);
    }
    return layer.setLatLng([latitude, longitude]);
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
    for (const layer of this.#markers.values()) {
      bounds.extend(layer.getLatLng());
    }
    this.#isFitting = true;
    this.#map.fitBounds(bounds, { padding: [48, 40], maxZoom: FITTED_ZOOM_MAX, animate: false });
    this.#isFitting = false;
    this.#setMoved(false);
  }

  remove() {
    this.#observer.disconnect();
    this.#map.remove();
  }
}

/**
 * A device with an alarm has a larger dot, and an old fix is hollow.
 * @param {L.CircleMarker} layer
 * @param {Api.MapMarker} marker
 * @param {number} style That of its track, or -1.
 * @param {boolean} hasLabel
 */
function styleMarker(layer, marker, style, hasLabel) {
  const [alarm] = marker.open_alarms;
  const ownColour = style < 0 ? "ink" : describeStyle(style).colourName;
  const alarmColour = alarm?.severity === "critical" ? "state-red" : "state-orange";
  const colour = `var(--${alarm ? alarmColour : ownColour})`;
  const isOld = marker.at != null && now() - marker.at >= OLD_S;
  const [color, fillColor] = isOld ? [colour, "var(--page)"] : ["var(--page)", colour];
  layer.setStyle({ color, fillColor, fillOpacity: 1, weight: isOld ? 3 : 2 });
  layer.setRadius(alarm ? 11 : 8).bringToFront();

  layer.getPopup()?.setContent(() => toNode(describeMarker(marker)));
  const label = () => toNode([alarm && severityMark(alarm.severity), safeText(marker.label)]);
  if (layer.getTooltip()?.options.permanent === hasLabel) {
    layer.getTooltip()?.setContent(label);
  } else {
    layer.unbindTooltip().bindTooltip(label, { permanent: hasLabel, direction: "top", offset: [0, -8] });
  }
}
