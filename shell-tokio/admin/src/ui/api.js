// Calls the node's HTTP API. The types are generated from docs/openapi.json for the type checker.

import { STREAM, isStreamName } from './scope.js';

/** @import { components, paths } from 'kingbus/openapi' */

/**
 * The node sends every field, although the schema lets older versions omit some.
 * @template T
 * @typedef {T extends object ? { [K in keyof T]-?: Complete<T[K]> } : T} Complete
 */

/**
 * @template {keyof components['schemas']} Name
 * @typedef {Complete<components['schemas'][Name]>} Schema
 */

/**
 * @template {keyof paths} Path
 * @typedef {paths[Path] extends { get: { responses: { 200: { content: { 'application/json': infer T } } } } }
 *   ? Complete<T> : never} Reply
 */

const TIMEOUT_MS = 10_000;
const OPERATION_POLL_MS = 250;

/** Matches strings and numbers. */
const JSON_LITERAL = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** The status of a request that got no response, as a proxy would report it. */
export const NO_RESPONSE = 504;

/** A request that has failed. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * Keeps the credentials until the browser tab is closed.
 * @param {string} token
 * @param {string} user
 */
export function signIn(token, user) {
  sessionStorage.setItem('token', token);
  sessionStorage.setItem('user', user);
}

export function hasToken() {
  return Boolean(sessionStorage.getItem('token'));
}

/**
 * Encodes text as UTF-8, with one character per byte as `fetch` expects of a header.
 * @param {string} text
 */
function headerValue(text) {
  return String.fromCharCode(...new TextEncoder().encode(text));
}

/**
 * Returns the path of a route in the stream that is shown.
 * @param {string} path
 */
function inStream(path) {
  if (STREAM === null) return path;
  // A name such as `..` would select another stream's routes.
  if (!isStreamName(STREAM)) throw new ApiError(404, 'The stream name in the URL is not valid.');
  return `/v1/streams/${STREAM}${path.startsWith('/v1/') ? path.slice(3) : `/unversioned${path}`}`;
}

/**
 * Sends a request. Paths are relative to the page, so that it works behind a reverse proxy.
 * @param {keyof paths | `/v1/${'operations' | 'sinks' | 'streams'}/${string}`} path
 * @param {Record<string, string>} query Empty values are omitted.
 * @param {RequestInit} options
 */
export async function request(path, query, options) {
  const token = sessionStorage.getItem('token');
  const headers = new Headers({ 'Kingbus-User': headerValue(sessionStorage.getItem('user') || 'web UI') });
  if (token) headers.set('Authorization', `Bearer ${headerValue(token)}`);
  const search = new URLSearchParams(Object.entries(query).filter(([, value]) => value));
  const url = search.size ? `.${inStream(path)}?${search}` : `.${inStream(path)}`;
  const response = await fetch(url, { ...options, headers, cache: 'no-store' }).catch((error) => {
    throw new ApiError(NO_RESPONSE, `No response from this node (${error.message}).`);
  });
  if (response.ok) return response;
  const body = await response.json().catch(() => null);
  throw new ApiError(response.status, body?.error ?? `The request failed with status ${response.status}.`);
}

/**
 * @template {keyof paths} Path
 * @param {Path} path
 * @param {Record<string, string>} [query]
 * @returns {Promise<Reply<Path>>}
 */
export async function get(path, query = {}, timeoutMs = TIMEOUT_MS) {
  return (await request(path, query, { signal: AbortSignal.timeout(timeoutMs) })).json();
}

/**
 * Requests a change.
 * @param {keyof paths | `/v1/${'sinks' | 'streams'}/${string}`} path
 * @param {object} [body]
 */
export async function post(path, body = {}) {
  const options = { method: 'POST', body: JSON.stringify(body), signal: AbortSignal.timeout(3 * TIMEOUT_MS) };
  return (await request(path, {}, options)).json();
}

/** @param {`/v1/${'sinks' | 'streams'}/${string}`} path */
export async function remove(path) {
  await request(path, {}, { method: 'DELETE', signal: AbortSignal.timeout(3 * TIMEOUT_MS) });
}

/**
 * Parses JSON with row values. Long numbers become strings, because a BIGINT does not fit in a number.
 * @param {string} text
 */
export function parseRows(text) {
  return JSON.parse(text.replace(JSON_LITERAL, (it) => (it[0] !== '"' && it.length > 15 ? `"${it}"` : it)));
}

/**
 * Starts a long-running operation, and waits for its result.
 * @param {keyof paths} path
 * @param {object} body
 */
export async function runOperation(path, body) {
  /** @type {Schema<'Operation'>} */
  let operation = await post(path, body);
  while (operation.state === 'running') {
    await sleep(OPERATION_POLL_MS);
    const options = { signal: AbortSignal.timeout(TIMEOUT_MS) };
    operation = await (await request(`/v1/operations/${operation.id}`, {}, options)).json();
  }
  if (operation.state !== 'done') throw new ApiError(200, operation.text ?? 'The operation failed.');
  return operation.text ?? '';
}

/** @param {number} ms */
export function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** @param {unknown} error */
export function describe(error) {
  return error instanceof ApiError ? error.message : String(error);
}
