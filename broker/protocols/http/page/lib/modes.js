// The form fields for the mode of a policy. Each mode has a table with the keys of the policy file. The form holds
// the whole table, so that an edit keeps the keys that it does not change.

/** @typedef {import('./dialog.js').Field} Field */
/** @typedef {Record<string, any>} Table */

/** @type {[string, string][]} */
const MODES = [
  ['', 'Default, or as set by the definition'],
  ['mirror', 'mirror: each queue has its own leader and mirrors'],
  ['primary-backup', 'primary-backup: one node leads all queues, which fail over together'],
  ['remote', 'remote: a shovel or federation links to another broker'],
  ['multi-active', 'multi-active: several sites share exchanges or queues'],
];

/** The keys of both `mirror` and `primary-backup`. @type {[string, string][]} */
const REPLICATION = [
  ['min-in-sync', 'In-sync replicas that a confirm requires: a number or majority'],
  ['durability', 'A confirm waits for the disks (fsync) or only for receipt (memory)'],
  ['synchronization', 'Synchronization of new replicas: automatic or manual'],
  ['slow-replicas', 'Whether confirms wait for a slow node: bypass, bypass-all or wait'],
  ['unclean', 'If true, an out-of-sync replica can become leader, which loses messages'],
  ['unclean-after', 'Time to wait for an in-sync replica, such as 10s'],
  ['promote-on-shutdown', 'Whether an out-of-sync replica can lead after a shutdown: always or when-synced'],
];

/** @type {Record<string, [string, string][]>} */
const KEYS = {
  mirror: [
    ['replicas', 'Number of replicas, all, or a list of node names'],
    ['leaders', 'Leader placement for new queues: balanced, client-local or first'],
    ...REPLICATION,
  ],
  'primary-backup': [
    ['nodes', 'List of node names, with the preferred primary first'],
    ['replication', 'Whether a confirm waits for the backups: sync or async'],
    ['max-lag', 'Maximum lag of an async backup, such as {"messages": 1000, "time": "1s"}'],
    ['fail-back', 'Return to the preferred primary: auto or manual'],
    ['clients', 'Nodes that accept clients: primary or any'],
    ...REPLICATION,
  ],
  remote: [
    ['federation-upstream', 'Name of the upstream to federate from'],
    ['federation-upstream-set', 'Name of an upstream set, or all'],
    ['shovel', 'Shovel keys for each matching queue, such as {"dest-uri": "amqp://other"}'],
  ],
  'multi-active': [
    ['scope', 'Every site receives each message (exchange), or one site delivers it (queue)'],
    ['sites', 'List of sites, such as [{"name": "paris", "uri": "amqp://paris.example.com"}]'],
    ['prefetch', 'Maximum number of messages in flight from each site'],
    ['reconnect-delay', 'Seconds before a link reconnects'],
  ],
  prepared: [
    ['exchange', 'Exchange that committed messages are published to'],
    ['check-queue', 'Queue that receives the checks for undecided messages'],
    ['interval', 'Time to wait for a decision before each check, such as 30s'],
    ['checks', 'Number of checks'],
    ['end', 'Outcome if no check is answered: hold, commit or rollback'],
  ],
};

/** @param {string} mode */
const isLink = (mode) => mode === 'remote' || mode === 'multi-active';

/** @param {Table} settings the policy's current settings @param {string[]} nodes the names of the nodes @returns {Field[]} */
export function modeFields(settings, nodes) {
  // A change between the two replicated modes keeps the guarantees that both have.
  const current = settings.mirror ?? settings['primary-backup'] ?? {};
  const kept = Object.fromEntries(REPLICATION.filter(([key]) => key in current).map(([key]) => [key, current[key]]));
  const mirror = { replicas: current.nodes ?? Math.min(nodes.length, 3), 'min-in-sync': 'majority', ...kept };
  const pair = Array.isArray(current.replicas) ? current.replicas : nodes.slice(0, 2);
  /** @param {string} name @param {Table} initial @returns {Field} */
  const table = (name, initial) => ({
    name,
    label: `Settings of ${name}`,
    kind: 'pairs',
    options: KEYS[name] ?? [],
    value: settings[name] ?? initial,
    when: ({ mode }) => mode === name,
  });
  return [
    { name: 'mode', label: 'Mode', kind: 'select', options: MODES, value: settings.mode ?? '' },
    table('mirror', mirror),
    table('primary-backup', { nodes: pair, replication: 'sync', 'min-in-sync': 1, ...kept }),
    { ...table('remote', {}), hint: 'Set one of federation-upstream, federation-upstream-set and shovel.' },
    table('multi-active', { scope: 'queue', sites: [] }),
    {
      ...table('mirror', settings['primary-backup'] ? mirror : {}),
      name: 'local',
      label: 'Local replicas',
      hint: 'Optional: the settings of mirror for the queues in this cluster.',
      when: ({ mode }) => isLink(mode),
    },
    { ...table('prepared', {}), label: 'Prepared messages', when: () => 'prepared' in settings },
  ];
}

/** The `settings` that the values of these fields describe. @param {Table} values */
export function settingsOf({ mode, local, prepared, ...tables }) {
  const isSet = (/** @type {Table} */ table) => Object.keys(table).length > 0;
  return {
    ...(mode && { mode, [mode]: tables[mode] }),
    ...(isLink(mode) && isSet(local) && { mirror: local }),
    ...(isSet(prepared) && { prepared }),
  };
}
