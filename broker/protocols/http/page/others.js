// Failover of the page: while its node is unreachable, the page shows a banner and switches to another
// node that the browser can reach.

import { connection } from './lib/api.js';
import { h, show } from './lib/dom.js';
import { clock } from './lib/format.js';
import { changed } from './lib/place.js';
import { who } from './lib/who.js';

/** @typedef {{name: string, url: string, same: boolean}} Other */

/** @type {Other[]} */
let others = [];
/** @type {ReturnType<typeof setTimeout> | undefined} */
let looking;

/**
 * Records the other nodes as failover targets. Nodes on the same machine are addressed by the
 * browser's current host name, because the session cookie is valid only for that name.
 * @param {any} view
 */
export function know(view) {
  who.node = view.answered_by;
  const host = (/** @type {any} */ node) => node.http.replace(/:\d+$/, '');
  const here = view.nodes.find((/** @type {any} */ node) => node.name === view.answered_by);
  others = view.nodes
    .filter((/** @type {any} */ node) => node !== here && node.http)
    .map((/** @type {any} */ node) => {
      const same = Boolean(here) && host(node) === host(here);
      return {
        name: node.name,
        same,
        url: `${location.protocol}//${same ? location.hostname : host(node)}:${node.http.split(':').pop()}/`,
      };
    });
}

/** Whether the browser can reach a node. The response is opaque (`no-cors`). @param {Other} other */
const reaches = (other) =>
  fetch(`${other.url}health/live`, { mode: 'no-cors', signal: AbortSignal.timeout(2000) }).then(
    () => true,
    () => false,
  );

/** @param {number} since @param {string | null} why */
async function look(since, why) {
  const box = document.getElementById('away');
  if (!box) {
    // The frame is not rendered yet. The next failed request starts over.
    looking = undefined;
    return;
  }
  const timer = looking;
  const name = who.node || 'The node';
  const found = (await Promise.all(others.map(async (other) => ((await reaches(other)) ? [other] : [])))).flat();
  // The node has come back in the meantime.
  if (timer !== looking) return;
  // Give the node a moment to restart before switching.
  const another = found.find((other) => other.same);
  if (another && Date.now() - since > 1500) {
    location.replace(another.url + changed({ left: name }));
    return;
  }
  show(
    box,
    h('b', null, why ?? `${name} is not responding.`),
    ` Showing data from ${clock(since)}. Retrying… `,
    found.map((other) => [h('a', { href: other.url + location.hash }, `Switch to ${other.name}`), ' ']),
  );
  looking = setTimeout(() => {
    window.dispatchEvent(new Event('changed'));
    look(since, why);
  }, 1000);
}

export function guard() {
  connection.addEventListener('away', (event) => {
    if (!looking) looking = setTimeout(look, 0, Date.now(), /** @type {CustomEvent} */ (event).detail ?? null);
  });
  connection.addEventListener('back', () => {
    clearTimeout(looking);
    looking = undefined;
    const box = document.getElementById('away');
    if (box) show(box);
  });
}

/** The node that the page switched away from. Returned only once. @param {URLSearchParams} query */
export function left(query) {
  const node = query.get('left');
  if (node) history.replaceState(null, '', changed({ left: null }));
  return node;
}
