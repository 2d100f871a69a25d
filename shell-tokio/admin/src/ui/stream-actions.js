// Creates, moves and deletes streams.

import { ApiError, post, remove } from './api.js';
import { confirm } from './dialog.js';
import { banner, facts, h, message, textInput } from './dom.js';
import { bytes, count } from './format.js';

/** @import { Schema } from './api.js' */

/**
 * @param {Schema<'NodeOverview'>[]} nodes
 * @param {number[]} selected
 */
function nodeInputs(nodes, selected) {
  const inputs = nodes.map((one) =>
    ({ ...one, box: h('input', { type: 'checkbox', checked: selected.includes(one.node) }) }));
  const labels = inputs.map(({ node, zone, reachable, drained, box }) => {
    const notes = [zone, !reachable && 'unreachable', drained && 'drained'].filter(Boolean).join(', ');
    return h('label', { class: 'check' }, box, `Node ${node}`, notes && ` (${notes})`);
  });
  const hint = h('p', { class: 'muted' }, 'Select 3 or 5 nodes, or none to choose them by zone and load.');
  return {
    labels: [hint, ...labels],
    values() {
      const chosen = inputs.filter(({ box }) => box.checked).map(({ node }) => node);
      return { nodes: chosen.length > 0 ? chosen : null };
    },
  };
}

/** @param {Schema<'NodeOverview'>[]} nodes */
export function createStream(nodes) {
  const [input, placement] = [textInput('shard-7'), nodeInputs(nodes, [])];
  confirm('Create a stream', 'Create', [
    h('label', {}, 'Name', input), ...placement.labels,
    h('p', {}, message('For a quota or a dedicated port, use `kingbus streams set`.')),
  ], async () => {
    const name = input.value.trim();
    await post('/v1/streams', { name, ...placement.values() });
    return `Created the stream. Configure its source with \`kingbus source set --stream ${name}\`. ` +
      `Replicas log in as \`USER@${name}\`.`;
  });
}

/**
 * @param {Schema<'StreamOverview'>} stream
 * @param {Schema<'NodeOverview'>[]} nodes
 */
export function moveStream(stream, nodes) {
  const placement = nodeInputs(nodes, stream.nodes);
  const text = `Each new node copies ${bytes(stream.retained_bytes)} of binlog while the stream keeps ` +
    'running. Replicas of a node that it leaves must reconnect to one of its other nodes.';
  confirm(`Move stream ${stream.name}?`, 'Move', [h('p', {}, text), ...placement.labels], async () => {
    if (placement.values().nodes?.length === 1 && stream.nodes.length > 1) {
      throw new ApiError(400, 'One copy has no redundancy. Select 3 or 5 nodes, or use the command line.');
    }
    await post(`/v1/streams/${encodeURIComponent(stream.name)}/move`, placement.values());
    return 'The move has started.';
  });
}

/**
 * @param {Schema<'StreamOverview'>} stream
 * @param {() => boolean} exists Whether it is still listed. Its name may be reused while the dialog is open.
 */
export function deleteStream({ name, id, nodes, leader, source, replicas, retained_bytes: size }, exists) {
  const input = textInput('');
  const amount = leader ? bytes(size) : 'An unknown amount';
  const accept = confirm(`Delete stream ${name}?`, 'Delete', [
    facts([
      ['Deleted', `${amount} of binlog, and the stream's accounts, consumers and sinks`],
      ['From nodes', nodes.join(', ')],
      ['Disconnected', count(replicas, 'reader')],
      ['Kept', `Any archived files, in streams/${name}-${id}/`],
    ]),
    source !== null && banner('warning', `Commits on ${source} will block if they wait for this stream.`),
    h('label', {}, "This cannot be undone. Type the stream's name to confirm", input),
  ], async () => {
    if (!exists()) throw new ApiError(404, 'This stream has already been deleted.');
    await remove(`/v1/streams/${encodeURIComponent(name)}`);
    return 'Deleted the stream.';
  });
  accept.disabled = true;
  input.addEventListener('input', () => {
    accept.disabled = input.value.trim() !== name;
  });
}
