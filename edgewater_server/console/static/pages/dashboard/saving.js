// Saves a dashboard, also after a save whose answer was lost.

/** @typedef {{ id: string, revision: number }} Saved */
/** @typedef {Partial<Saved> & { new_id?: string, dashboard: Api.Dashboard }} Change */

/** The statuses of a request whose answer was lost, on the way from the console or from a proxy. */
const UNANSWERED = [0, 502, 504];

/** @param {unknown} error */
export function isUnanswered(error) {
  return error instanceof Error && "status" in error && UNANSWERED.includes(Number(error.status));
}

/**
 * A save without an answer may have made a revision, which the next one must name. The server answers a repeated save
 * like the first, so repeating it tells that revision from another editor's.
 */
export class Saver {
  /** @type {Map<string | undefined, Change>} By the dashboard's id, like the revisions. */
  #unanswered = new Map();
  /** @type {Map<string | undefined, Saved>} */
  #revisions = new Map();
  #submit;

  /** @param {(change: Change) => Promise<Saved>} submit */
  constructor(submit) {
    this.#submit = submit;
  }

  /** @param {Change} change */
  async save(change) {
    const { dashboard } = change;
    const id = change.id ?? change.new_id;
    const earlier = this.#unanswered.get(id);
    if (earlier && JSON.stringify(earlier.dashboard) !== JSON.stringify(dashboard)) {
      // If the earlier save is refused, this one gets its own answer.
      await this.#send(id, earlier).catch((error) => (this.#unanswered.has(id) ? Promise.reject(error) : null));
    }
    const known = this.#revisions.get(id);
    return this.#send(id, known ? { ...known, dashboard } : change);
  }

  /**
   * @param {string | undefined} id
   * @param {Change} change
   */
  async #send(id, change) {
    this.#unanswered.set(id, change);
    try {
      const saved = await this.#submit(change);
      this.#revisions.set(id, { id: saved.id, revision: saved.revision });
      this.#unanswered.delete(id);
      return saved;
    } catch (error) {
      if (isRefusal(error)) {
        this.#unanswered.delete(id);
      }
      throw error;
    }
  }
}

/**
 * After any other failure, such as an expired session, it is still unknown what an earlier attempt has stored.
 * @param {unknown} error
 */
function isRefusal(error) {
  return error instanceof Error && "status" in error && [400, 404, 409, 413].includes(Number(error.status));
}
