// The panel with the devices' positions, alarms and tracks.

import { swatch } from "../../../shared/plot_legend.js";
import { html, useLayoutEffect, useRef, useState } from "../../../shared/preact.js";
import { useIsEditor } from "../../../shared/status.js";
import { Age, deviceLink, severityMark, soft } from "../../../shared/text.js";
import { Button } from "../../../shared/widgets.js";
import { Body, emptyNote } from "./body.js";
import { hasEnded } from "./dates.js";
import { LeafletMap, leafletLoaded, TILES } from "./leaflet_map.js";

const LEGEND_ITEMS_MAX = 12;
const NO_TILES = "For a background map, set map_tiles in [console].";

await leafletLoaded;

/**
 * Lists each track, and as many of the other devices as there is room for. Those with alarms come first.
 * @param {{ result: Api.MapResult }} props
 */
function Legend({ result: { markers, tracks } }) {
  const devices = new Map([...markers.slice(0, LEGEND_ITEMS_MAX), ...tracks].map((item) => [item.device, item.label]));
  const items = [...devices].map(([device, label]) => {
    const style = tracks.findIndex((track) => track.device === device);
    const marker = markers.find((item) => item.device === device);
    const alarm = marker?.open_alarms[0];
    return html`
      <li key=${device}>
        ${style >= 0 && swatch(style)}${deviceLink(device, label)}
        ${alarm && html`<span class="ink">${severityMark(alarm.severity)}alarm</span>`}
        ${marker && (marker.at == null ? soft("registered position") : html`<${Age} at=${marker.at} />`)}
      </li>
    `;
  });
  return html`<ul class="legend">${items}</ul>`;
}

/** @param {{ result: Api.MapResult, onTiles: (hasFailed: boolean) => void }} props */
function MapView({ result, onTiles }) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  const map = useRef(/** @type {LeafletMap | null} */ (null));
  const [isMoved, setMoved] = useState(false);
  useLayoutEffect(() => {
    map.current = new LeafletMap(/** @type {HTMLElement} */ (element.current), setMoved, onTiles);
    return () => map.current?.remove();
  }, []);
  useLayoutEffect(() => map.current?.draw(result), [result]);
  return html`
    <div class="map-frame">
      <div role="group" aria-label="Map. The arrow keys move it." ref=${element} />
      ${isMoved && html`<${Button} class="map-fit" onClick=${() => map.current?.fit()}>Show all<//>`}
      ${TILES?.attribution && html`<p class="attribution">${TILES.attribution}</p>`}
    </div>
  `;
}

/** @param {{ result: Api.MapResult, answer?: Api.DashboardData }} props */
export default function MapPanel({ result, answer }) {
  const { markers, tracks, more, note } = result;
  const isEditor = useIsEditor();
  const [lacksTiles, setLacksTiles] = useState(false);
  if (!markers.length && !tracks.length) {
    return html`<${Body} source=${result} notes=${[note]}>${emptyNote("No positions")}<//>`;
  }

  const isPast = hasEnded(result);
  const notes = [
    note,
    isPast && markers.length > 0 && "The dots show where the devices are now.",
    isEditor && !TILES && NO_TILES,
    lacksTiles && "Some of the background map could not be loaded.",
  ];
  // Another selection or range starts with a view of everything. A range that follows the clock keeps the user's view.
  const viewKey = [answer?.label, isPast && result.from, Math.round((result.to - result.from) / 600)].join();
  return html`
    <${Body} source=${result} leftOut=${more} notes=${notes}>
      <${MapView} key=${viewKey} result=${result} onTiles=${setLacksTiles} />
      <${Legend} result=${result} />
    <//>
  `;
}
