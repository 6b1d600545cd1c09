// The cluster diagram and node table: zones, queue leaders per node, latency between nodes, and the
// lag of remote sites.

import { get, or } from '../lib/api.js';
import { balance, balanceSection } from '../lib/balance.js';
import { h, s } from '../lib/dom.js';
import { bytes, count, number, plural, span } from '../lib/format.js';
import { look } from '../lib/health.js';
import { table } from '../lib/list.js';
import { to } from '../lib/place.js';
import { may } from '../lib/who.js';

/** @param {number} millis */
const delay = (millis) => `${millis < 9.95 ? millis.toFixed(1) : Math.round(millis)}\u202fms`;

/**
 * Whether two nodes are connected, and their round-trip time: the higher of the two measurements.
 * @param {any} one
 * @param {any} other
 */
function connectivity(one, other) {
  const links = [
    one.links?.find((/** @type {any} */ link) => link.to === other.name),
    other.links?.find((/** @type {any} */ link) => link.to === one.name),
  ].filter(Boolean);
  const known = links.map((link) => link.millis).filter((millis) => millis !== null);
  return {
    up: one.alive && other.alive && links.every((link) => link.up),
    millis: known.length ? Math.max(...known) : null,
  };
}

/** The space around a node's center for its circle and labels. */
const ROOM = 70;

/** @param {any} node */
export const nodeState = (node) =>
  !node.alive
    ? ['bad', 'down']
    : node.alarms.length
      ? ['bad', 'alarm']
      : node.drained
        ? ['note', 'drained']
        : ['well', 'running'];

/** @param {any[]} nodes @param {any[]} sites */
function picture(nodes, sites) {
  const all = nodes.reduce((sum, node) => sum + node.leads, 0);
  const sorted = [...nodes].sort((a, b) => (a.zone ?? '').localeCompare(b.zone ?? '') || a.name.localeCompare(b.name));
  const places = sorted.map((node, nth) => {
    const angle = (nth / sorted.length) * 2 * Math.PI - Math.PI / 2;
    const alone = sorted.length === 1 ? 0 : 1;
    const size = 30 + 22 * Math.sqrt(all ? node.leads / all : 0);
    const spread = 1 + Math.max(0, sorted.length - 4) / 6;
    return { node, size, x: alone * Math.cos(angle) * 165 * spread, y: alone * Math.sin(angle) * 125 * spread };
  });
  const left = Math.min(...places.map((at) => at.x)) - ROOM;
  const right = Math.max(...places.map((at) => at.x)) + ROOM;
  const top = Math.min(...places.map((at) => at.y)) - ROOM + 14;
  const bottom = Math.max(...places.map((at) => at.y)) + ROOM + 26;
  const width = right - left + (sites.length ? 260 : 0);
  const height = Math.max(bottom - top, sites.length * 76);
  const siteAt = (/** @type {number} */ nth) => top + ((nth + 0.5) / sites.length) * height;
  const text = (
    /** @type {number} */ x,
    /** @type {number} */ y,
    /** @type {string} */ label,
    /** @type {string} */ kind = '',
  ) => s('text', { x, y, class: kind, 'text-anchor': 'middle' }, label);
  const lines = places.flatMap((one, nth) =>
    places.slice(nth + 1).map((other) => {
      const { up, millis } = connectivity(one.node, other.node);
      const label = `${one.node.name} – ${other.node.name}: ${!up ? 'disconnected' : millis === null ? 'connected' : delay(millis)}`;
      return s(
        'g',
        null,
        s('title', null, label),
        s('line', { class: up ? 'link' : 'link cut', x1: one.x, y1: one.y, x2: other.x, y2: other.y }),
        // With more nodes the latency labels would overlap.
        up &&
          millis !== null &&
          places.length <= 5 &&
          text((one.x + other.x) / 2, (one.y + other.y) / 2 + 4, delay(millis), 'small delay'),
      );
    }),
  );
  return s(
    'svg',
    {
      viewBox: `${left} ${top} ${width} ${height}`,
      width,
      height,
      class: 'picture',
      role: 'group',
      'aria-label': 'Cluster diagram',
    },
    sites.map((_, nth) =>
      s('line', {
        class: 'link far',
        x1: (left + right) / 2,
        y1: (top + bottom) / 2,
        x2: right + 180,
        y2: siteAt(nth),
      }),
    ),
    lines,
    places.map(({ node, size, x, y }) =>
      s(
        'a',
        { href: to(['node', node.name]) },
        s('circle', { class: nodeState(node)[0], cx: x, cy: y, r: size }),
        text(x, y + 2, number(node.leads), 'many'),
        text(x, y + 17, plural(node.leads, 'leader'), 'small'),
        text(x, y + size + 17, node.name, 'name'),
        text(
          x,
          y + size + 31,
          [node.zone && `zone ${node.zone}`, node.raft === 'leader' && 'catalog leader', node.alive ? '' : 'down']
            .filter(Boolean)
            .join(' · '),
          'small',
        ),
      ),
    ),
    sites.map((site, nth) => {
      const y = siteAt(nth);
      return s(
        'g',
        null,
        s('rect', { x: right + 110, y: y - 30, width: 140, height: 60, rx: 12 }),
        text(right + 180, y - 4, site.name, 'name'),
        text(right + 180, y + 14, `Lag: ${count(site.lag, 'message')}`, 'small'),
      );
    }),
  );
}

/** The remote sites, with their lag summed over all virtual hosts. @param {any} view */
function others(view) {
  /** @type {Map<string, number>} */
  const lags = new Map();
  for (const { site, outbound } of view.sites)
    lags.set(
      site,
      (lags.get(site) ?? 0) + outbound.reduce((/** @type {number} */ sum, /** @type {any} */ out) => sum + out.lag, 0),
    );
  return [...lags].map(([name, lag]) => ({ name, lag }));
}

export default () => ({
  title: 'Nodes',
  every: 3,
  load: async () => {
    const [{ view }, rows, spread, sites] = await Promise.all([
      look(),
      may.watch()
        ? or(
            get('nodes', {
              links: true,
              columns: 'name,links,mem_used,mem_limit,disk_free,uptime,sockets_used,io_sync_avg_time',
            }),
            [],
          )
        : [],
      balance(),
      get('sites'),
    ]);
    const known = new Map(rows.map((/** @type {any} */ row) => [row.name, row]));
    const loads = new Map(spread?.nodes.map((/** @type {any} */ row) => [row.name, row]));
    return {
      nodes: view.nodes.map((/** @type {any} */ node) => ({
        .../** @type {any} */ (known.get(node.name)),
        ...node,
        load: loads.get(node.name),
      })),
      spread,
      sites,
    };
  },
  show: (/** @type {any} */ { nodes, spread, sites }) => [
    h('div', { class: 'card' }, picture(nodes, others(sites))),
    spread && balanceSection(spread),
    table(
      'Nodes',
      [
        { name: 'Node', small: true, show: (row) => h('a', { href: to(['node', row.name]) }, row.name) },
        {
          name: 'State',
          small: true,
          show: (row) => h('span', { class: `tag ${nodeState(row)[0]}` }, nodeState(row)[1]),
        },
        { name: 'Zone', show: (row) => row.zone || h('span', { class: 'zero' }, '–') },
        { name: 'Version', show: (row) => row.version ?? '–' },
        {
          name: 'Leaders',
          hint: 'Number of queues whose leader is on this node',
          number: true,
          small: true,
          show: (row) => number(row.leads),
        },
        {
          name: 'Replicas',
          hint: 'Number of queues with a replica on this node',
          number: true,
          show: (row) => number(row.load?.replicas),
        },
        { name: 'Connections', number: true, show: (row) => number(row.sockets_used) },
        { name: 'Memory', number: true, show: (row) => memory(row.mem_used, row.mem_limit) },
        { name: 'Disk free', number: true, show: (row) => bytes(row.disk_free) },
        {
          name: 'Disk sync',
          number: true,
          hint: 'Average time to sync a write to disk',
          show: (row) => (row.io_sync_avg_time ? `${row.io_sync_avg_time.toFixed(1)}\u202fms` : '–'),
        },
        { name: 'Uptime', number: true, show: (row) => (row.uptime ? span(row.uptime / 1000) : '–') },
      ],
      nodes,
      '',
    ),
  ],
});

/** Memory usage, with the limit as a tooltip. @param {number} used @param {number} limit */
const memory = (used, limit) =>
  limit ? h('span', { title: `Publishers are blocked at ${bytes(limit)}` }, bytes(used)) : '–';
