// Holds the stream that the pages show. It is in the URL's query, so choosing another one reloads the
// document: no open dialog or pending request can reach a different stream.

export const DEFAULT_STREAM = 'default';

/** Null in the overview of all streams, and in a cluster with one source. */
export const STREAM = new URLSearchParams(location.search).get('stream');

/** The commands that apply to a node or to the cluster, or already name their stream. */
const UNSCOPED = /^kingbus (check-config|init|members \w+|serve|stream|upgrade)\b| --(stream|all-streams)\b/;

/** @param {string} name */
export function isStreamName(name) {
  return /^[a-z0-9][a-z0-9_-]{0,31}$/.test(name);
}

/** @param {string} name */
export function streamUrl(name) {
  return `?stream=${encodeURIComponent(name)}`;
}

/**
 * Adds `--stream` to a kingbus command that takes it. Other text is returned unchanged.
 * @param {string} text
 */
export function command(text, stream = STREAM) {
  return stream && text.startsWith('kingbus ') && !UNSCOPED.test(text) ? `${text} --stream ${stream}` : text;
}
