// What the signed-in user may see. The server enforces it; the pages only leave out what would be denied.

/** Whether the user sees only some devices. Such a user has no SQL, and cannot run commands on the server. */
export const isLimited = globalThis.consoleSettings?.limited ?? false;

/** @param {string} page */
export function canOpen(page) {
  return globalThis.consoleSettings?.pages?.includes(page) ?? true;
}
