// Preact and htm are loaded as classic scripts. Their modules would need an inline import map, which the content
// security policy forbids. Values in `html` templates become text nodes or attributes, and are never parsed as markup.

export const { render } = preact;
export const { useLayoutEffect, useMemo, useRef, useState } = preactHooks;
export const html = htm.bind(preact.h);
