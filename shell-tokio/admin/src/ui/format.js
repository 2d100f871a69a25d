// Formats quantities and times. Units are those of the command line, and all times are in UTC.

const BYTE_UNITS = ['B', 'kB', 'MB', 'GB', 'TB', 'PB'];

/** @param {number} value */
export function number(value) {
  return value.toLocaleString('en', { maximumFractionDigits: value < 10 ? 1 : 0 });
}

/** @param {number} count */
export function bytes(count) {
  const unit = Math.min(Math.floor(Math.log10(Math.max(count, 1)) / 3), BYTE_UNITS.length - 1);
  return `${number(count / 1000 ** unit)} ${BYTE_UNITS[unit]}`;
}

/**
 * Formats a configured size, which may have been given in GiB.
 * @param {number} count
 */
export function limit(count) {
  return count > 0 && count % 2 ** 30 === 0 ? `${number(count / 2 ** 30)} GiB` : bytes(count);
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 1) return `${Math.round(seconds * 1000)} ms`;
  if (seconds < 120) return `${number(seconds)} s`;
  if (seconds < 7200) return `${number(seconds / 60)} min`;
  if (seconds < 172800) return `${number(seconds / 3600)} h`;
  return `${number(seconds / 86400)} days`;
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function count(value, noun) {
  return `${number(value)} ${noun}${value === 1 ? '' : 's'}`;
}

/**
 * Formats an ISO 8601 time or Unix milliseconds as `2026-12-22 10:00:00`.
 * @param {string | number} time
 */
export function dateTime(time) {
  return new Date(time).toISOString().slice(0, 19).replace('T', ' ');
}

/** @param {string | number} time */
export function timeOfDay(time) {
  return dateTime(time).slice(11);
}

/** @param {{file: string, position: number} | null} coordinate */
export function position(coordinate) {
  return coordinate?.file ? `${coordinate.file}:${coordinate.position}` : '';
}

/** @param {string} text */
export function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * @param {string} text
 * @param {number} length
 */
export function truncate(text, length) {
  return text.length > length ? `${text.slice(0, length)}…` : text;
}

/**
 * Returns the number of transactions in a GTID set, such as `UUID:1-5:7` or MariaDB's `0-1-1..5`.
 * @param {string} set
 */
export function gtidCount(set) {
  const intervals = set.split(/[,:\s]+/).map((part) =>
    /^(\d+)(?:-(\d+))?$/.exec(part) ?? /^\d+-\d+-(\d+)(?:\.\.(\d+))?$/.exec(part));
  return intervals.reduce((sum, it) => (it ? sum + Number(it[2] ?? it[1]) - Number(it[1]) + 1 : sum), 0);
}
