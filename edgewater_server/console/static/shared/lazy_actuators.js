// Load the script of the project's controls only on a page that has some.

import { useRequest } from "./hooks.js";
import { html } from "./preact.js";
import { ErrorNotice } from "./widgets.js";

/** @param {{ targets: Api.ControlTarget[] }} props */
export function LazyActuators(props) {
  const { data, error } = useRequest(() => import("./actuators.js"), []);
  return data ? html`<${data.Actuators} ...${props} />` : html`<${ErrorNotice} error=${error} />`;
}
