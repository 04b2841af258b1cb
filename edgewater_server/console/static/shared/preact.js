// The server replaces the names of Preact's modules with their paths in `vendor/` (see pages.py). htm is a classic
// script. Values in `html` templates become text nodes or attributes, and are never parsed as markup.

import { h } from "preact";

export { createContext, render } from "preact";
export { useContext, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
export const html = htm.bind(h);
