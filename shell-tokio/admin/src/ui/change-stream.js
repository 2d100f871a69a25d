// Reads `GET /v1/changes`, and resumes after a pause or a broken connection without gaps or duplicates.

import { ApiError, describe, parseRows, request, sleep } from './api.js';
import { command } from './scope.js';

/**
 * @typedef {object} Change
 * @property {string} op
 * @property {string | number} [scn]
 * @property {string} [gtid]
 * @property {string} [at]
 * @property {string} [database]
 * @property {string} [table]
 * @property {string} [text]
 * @property {boolean} [last]
 * @property {Record<string, unknown> | null} [key]
 * @property {Record<string, unknown> | null} [before]
 * @property {Record<string, unknown> | null} [after]
 */

const RETRY_MS = 2000;

/** A stream without a position starts this many transactions before the end. */
export const RECENT_TRANSACTIONS = 50n;

/** The bits of an SCN that count transactions. */
const SCN_NUMBER_BITS = 48;

/** Longer lines are replaced by a placeholder, which bounds the memory of the page. */
const LINE_CHARS_MAX = 256 << 10;
const TOO_LONG = JSON.stringify({
  op: 'unreadable', text: `Too large to show. Use ${command('kingbus changes')}.`,
});

export class ChangeStream {
  /** @type {'Connecting' | 'Live' | 'Reconnecting' | 'Paused' | 'Finished' | 'Failed'} */
  state = 'Connecting';
  /** @type {string | null} */
  error = null;
  #query;
  #onChange;
  #abort = new AbortController();
  /** The lines after `#query.after` that have been delivered. A new connection repeats them. */
  #delivered = 0;

  /**
   * @param {{ tables: string, after: string, until: string }} query
   * @param {(change: Change) => void} onChange
   */
  constructor(query, onChange) {
    this.#query = { ...query, errors: 'skip' };
    this.#onChange = onChange;
    this.resume();
  }

  get isRunning() {
    return ['Connecting', 'Live', 'Reconnecting'].includes(this.state);
  }

  pause() {
    this.#abort.abort();
    this.state = 'Paused';
    this.error = null;
  }

  async resume() {
    this.#abort.abort();
    const { signal } = this.#abort = new AbortController();
    this.state = 'Connecting';
    while (!signal.aborted && this.isRunning) {
      try {
        await this.#read(signal);
        this.state = this.#query.until ? 'Finished' : 'Reconnecting';
      } catch (error) {
        if (signal.aborted) return;
        this.error = describe(error);
        this.state = error instanceof ApiError && error.status < 500 ? 'Failed' : 'Reconnecting';
      }
      await sleep(RETRY_MS);
    }
  }

  /** @param {AbortSignal} signal */
  async #read(signal) {
    this.#query.after ||= await recentPosition(signal);
    const response = await request('/v1/changes', this.#query, { signal });
    [this.state, this.error] = ['Live', null];
    // Until the stream has named a position, a new connection starts at the end and repeats nothing.
    let repeated = this.#query.after === 'latest' ? 0 : this.#delivered;
    this.#delivered = repeated;
    for await (const line of lines(response)) {
      signal.throwIfAborted();
      /** @type {Change} */
      const change = parseRows(line);
      if (change.op === 'error') throw new ApiError(503, change.text ?? 'The stream has ended.');
      // A warning belongs to no transaction.
      if (change.op === 'warning') this.#onChange(change);
      else if (change.op !== 'heartbeat' && repeated-- <= 0) {
        this.#delivered += 1;
        this.#onChange(change);
      }
      if (change.last || change.op === 'heartbeat' && change.scn !== undefined) {
        this.#query.after = String(change.scn);
        this.#delivered = Math.max(repeated, 0);
      }
    }
  }
}

/**
 * Returns the position before the most recent transactions that the node still has.
 * @param {AbortSignal} signal
 */
async function recentPosition(signal) {
  const status = parseRows(await (await request('/v1/status', {}, { signal })).text());
  const last = BigInt(status.scn);
  const stored = BigInt.asIntN(SCN_NUMBER_BITS, last - BigInt(status.first_scn)) + 1n;
  if (last === 0n || stored <= 0n) return 'latest';
  return `scn:${last - (stored < RECENT_TRANSACTIONS ? stored : RECENT_TRANSACTIONS)}`;
}

/** @param {Response} response */
async function* lines({ body }) {
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  let partial = '';
  for (let chunk = await reader?.read(); chunk && !chunk.done; chunk = await reader?.read()) {
    const all = (partial + chunk.value).split('\n');
    partial = (all.pop() ?? '').slice(0, LINE_CHARS_MAX + 1);
    yield* all.filter(Boolean).map((line) => (line.length > LINE_CHARS_MAX ? TOO_LONG : line));
  }
}
