// Signing out, which every page offers.

import { leaveFor, send } from "./api.js";
import { StoredQueries } from "./stored_queries.js";

/**
 * End the session, forget the user's queries, and show the sign-in page, perhaps by way of the provider of single
 * sign-on. It throws if the user is still signed in.
 * @param {string | null} user
 */
export async function signOut(user) {
  const response = await send("session", {}, { method: "DELETE" });
  new StoredQueries(user).clear();
  const { next = "signin.html" } = await response.json();
  leaveFor(next);
}
