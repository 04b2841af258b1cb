// Load the script of the project's controls only on a page that has some.

import { useRequest } from "./hooks.js";
import { html } from "./preact.js";
import { ErrorNotice } from "./widgets.js";

/** @param {{ targets: Api.ControlTarget[] }} props */
export function LazyControlList(props) {
  const { data, error } = useRequest(() => import("./control_list.js"), []);
  return data ? html`<${data.ControlList} ...${props} />` : html`<${ErrorNotice} error=${error} />`;
}
