// Draws the pages of `mooseng ui`. Names and paths come from users, so they only ever become text nodes.
'use strict';

const UNKNOWN = '?';
const SHOWN_OF_A_CHECK = 5;
const SHOWN_BUSIEST = 15;
const SHOWN_OWNERS = 100;
const SPANS = [['Hour', 3600], ['Day', 86400], ['Month', 30 * 86400], ['Year', 365 * 86400]];
// The latest answer to each request, or its error.
const got = {};
let span = SPANS[0][1];
// The servers whose disks the user has shown or hidden.
const unfolded = new Map();
// When the samples of each server were last asked for.
const askedAt = new Map();

function el(tag, attributes, ...children) {
  const isSvg = tag === 'svg' || tag === 'path';
  const node = isSvg ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children.flat().filter(child => child !== null));
  return node;
}

const marked = (kind, text) => el('span', { class: kind }, text);
const card = (title, ...content) => el('section', {}, el('h2', {}, title), ...content);
const faint = text => el('p', { class: 'faint' }, text);
const known = (value, show = String) => (value === null || value === undefined ? UNKNOWN : show(value));
const count = number => (number < 10 ? +number.toFixed(1) : Math.round(number)).toLocaleString('en');
const moment = seconds => new Date(seconds * 1000).toLocaleString([], { dateStyle: 'short', timeStyle: 'medium' });

function size(bytes) {
  const power = Math.min(6, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB', 'EiB'][power]}`;
}

function age(seconds) {
  return seconds < 120 ? `${seconds} s` : seconds < 7200 ? `${Math.floor(seconds / 60)} min` : seconds < 172800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}

function table(header, rows, ifEmpty = 'None.') {
  if (!rows.length) return faint(ifEmpty);
  const line = (tag, cells) => el('tr', {}, cells.map(cell => el(tag, {}, cell)));
  return el('div', { class: 'scroll' }, el('table', {}, line('th', header), rows.map(row => line('td', row))));
}

function button(text, isPressed, press) {
  const node = el('button', { 'aria-pressed': isPressed }, text);
  node.addEventListener('click', press);
  return node;
}

// ---- the verdict ----

function drawVerdict() {
  const box = document.getElementById('verdict');
  const { verdict, problems } = got.state instanceof Error
    ? { verdict: 'critical', problems: [{ severity: 'critical', text: got.state.message, remedy: 'nothing is known about the cluster' }] }
    : got.state.status;
  const titles = { ok: 'All is well', unknown: 'Not known yet', warning: 'Needs attention', critical: 'Critical' };
  const lines = [];
  for (const [, alike] of Map.groupBy(problems, problem => problem.check)) {
    for (const { severity, text, remedy } of alike.slice(0, SHOWN_OF_A_CHECK)) {
      lines.push(el('p', {}, marked(severity, `${severity}: `), text, el('small', { class: 'faint' }, remedy)));
    }
    if (alike.length > SHOWN_OF_A_CHECK) lines.push(el('p', {}, `… and ${alike.length - SHOWN_OF_A_CHECK} more like these`));
  }
  box.className = verdict;
  box.replaceChildren(el('h1', {}, titles[verdict]), ...lines);
  document.title = `${titles[verdict]} – MooseNG`;
}

// ---- charts ----

// `lines` has a name and points of time and value for each line.
function chart(title, show, lines) {
  const [end, all] = [Date.now() / 1000, lines.flatMap(([, points]) => points)];
  if (!all.length) return card(title, faint('The leader takes a sample each minute; there are too few so far.'));
  const start = Math.min(all[0][0], end - 600);
  const top = Math.max(1, ...all.map(([, value]) => value));
  const place = ([time, value]) => `${(time - start) / (end - start) * 100} ${100 - value / top * 100}`;
  const colours = ['first', 'second'];
  const paths = lines.map(([, points], nth) => el('path', { class: colours[nth], d: `M${points.map(place).join('L')}h0` }));
  const legend = lines.map(([name, points], nth) => marked(colours[nth], `${name} ${show(points.at(-1)[1])}`));
  return card(
    title,
    el('div', { class: 'spread' }, marked('faint', `up to ${show(top)}`), legend),
    el('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': title }, paths),
    el('div', { class: 'spread faint' }, el('span', {}, moment(start)), el('span', {}, 'now')),
  );
}

// Two functions that make the points of a line from the samples. The counters of a server begin anew when it starts.
function lines(samples) {
  const level = key => samples.map(sample => [sample.time, sample[key]]);
  const rate = key => samples.slice(1).map((sample, before) => {
    const earlier = samples[before];
    const grown = sample[key] < earlier[key] ? sample[key] : sample[key] - earlier[key];
    return [sample.time, grown / Math.max(1, sample.time - earlier.time)];
  });
  return { level, rate };
}

function serverCharts(server) {
  const name = `samples/${server}`;
  if (Date.now() - (askedAt.get(name) ?? 0) > 60000) {
    askedAt.set(name, Date.now());
    load(name);
  }
  if (!Array.isArray(got[name])) return waiting(got[name]);
  const { level, rate } = lines(got[name]);
  return el('div', { class: 'charts' },
    chart('Throughput of its disks', bytes => `${size(bytes)}/s`, [['written', rate('written_bytes')], ['read', rate('read_bytes')]]),
    chart('Space', size, [['used', level('bytes')], ['free', level('free_bytes')]]));
}

function charts() {
  if (!Array.isArray(got.samples)) return waiting(got.samples);
  const { level, rate } = lines(got.samples.filter(sample => sample.time > Date.now() / 1000 - span));
  return el('div', {},
    SPANS.map(([name, seconds]) => button(name, span === seconds, () => { span = seconds; draw(); })),
    el('div', { class: 'charts' },
      chart('Throughput', bytes => `${size(bytes)}/s`, [['written', rate('written_bytes')], ['read', rate('read_bytes')]]),
      chart('Calls to the masters', number => `${count(number)}/s`, [['operations', rate('operations')], ['queries', rate('queries')]]),
      chart('Space', size, [['in files', level('bytes')], ['free', level('free_bytes')]]),
    ));
}

// ---- pages ----

const waiting = answer => el('section', {}, faint(answer instanceof Error ? answer.message : 'Asking the masters…'));

const meter = (free, total) => [el('meter', { max: total, low: 0.1 * total, optimum: total, value: free }), `${size(free)} of ${size(total)}`];

const used = (value, max, show) => (max ? [el('meter', { max, high: 0.9 * max, optimum: 0, value }), `${show(value)} of ${show(max)}`] : show(value));

// Chunks that lack shards, and bytes that wait for repair or for a move.
function work({ upkeep, chunks_by_missing: lacking }) {
  if (!upkeep) return null;
  const moving = upkeep.balancing_bytes + upkeep.tiering_bytes + upkeep.moving_bytes;
  const pace = (bytes, rate) => (rate ? `${size(rate)}/s, about ${age(Math.ceil(bytes / rate))} left` : 'standing still');
  const moves = obstacle => obstacle || pace(moving, upkeep.moved_per_second);
  const waiting = [
    ['Repair and drains', upkeep.repairing_bytes, pace(upkeep.repairing_bytes, upkeep.repaired_per_second)],
    ['Rebalancing', upkeep.balancing_bytes, moves(upkeep.balancing_obstacle)],
    ['To another kind of disk', upkeep.tiering_bytes, moves(upkeep.tiering_obstacle)],
    ['Compaction and conversion', upkeep.moving_bytes, moves(upkeep.moving_obstacle)],
  ].filter(([, bytes]) => bytes).map(([name, bytes, state]) => [name, size(bytes), state]);
  const chunks = lacking.flatMap((number, nth) => (number ? [[`Chunks that lack ${nth + 1} ${nth ? 'shards' : 'shard'}`, count(number), '']] : []));
  return chunks.length + waiting.length ? card('Work that waits', table(['What', 'Amount', 'State'], [...chunks, ...waiting])) : null;
}

function kinds(status) {
  const rows = Object.entries(status.kinds).map(([name, kind]) => [name, count(kind.disks), meter(kind.free_bytes, kind.total_bytes)]);
  return rows.length ? card('Kinds of disk', table(['Kind', 'Disks', 'Free'], rows)) : null;
}

function overview({ status, regions, events }) {
  const tile = (name, value) => el('section', {}, marked('faint', name), el('b', {}, value));
  const counted = text => (status.counted ? text : UNKNOWN);
  const alive = status.servers.filter(server => server.alive).length;
  const role = master => (master.leader ? 'leader' : master.voter ? 'voter' : master.observer ? 'observer' : 'learner');
  const named = Object.entries(regions).filter(([name]) => name);
  return [
    el('div', { class: 'tiles' },
      tile('In files', size(status.bytes - (status.history?.trash_bytes ?? 0))),
      tile('In the trash', status.history ? size(status.history.trash_bytes) : UNKNOWN),
      tile('In snapshots', status.history ? size(status.history.snapshot_bytes) : UNKNOWN),
      tile('Free', counted(size(status.free_bytes))),
      tile('Inodes', count(status.inodes)),
      tile('Chunks', counted(count(status.chunks))),
      tile('Servers alive', `${counted(alive)} of ${status.servers.length}`),
      tile('Mounts', status.leader ? count(status.sessions) : UNKNOWN),
      tile('Last backup', known(status.upkeep, it => (it.backup_age_seconds === null ? 'none' : `${age(it.backup_age_seconds)} ago`)))),
    work(status),
    charts(),
    kinds(status),
    card('Masters', table(['Master', 'Role', 'Alive', 'Log', 'Version', 'Host', 'Address'], status.masters.map(master => [
      `m${master.node}`, role(master), known(master.alive, is => (is ? marked('ok', 'yes') : marked('critical', 'no'))),
      master.last_index ? `#${master.last_index}` : UNKNOWN, known(master.version), known(master.host), master.address,
    ]))),
    named.length ? card('Regions', table(['Region', 'Masters', 'Servers alive', 'Copies behind'], named.map(([name, region]) => [
      name, region.masters.map(node => `m${node}`).join(', '), `${counted(region.alive)} of ${region.servers}`,
      counted(`${size(region.behind_bytes)}, ${age(region.behind_seconds)}`),
    ]))) : null,
    status.quotas?.length ? card('Quotas, the fullest first', table(['Volume', 'Bytes', 'Inodes'], status.quotas.slice(0, 10).map(it => [
      it.volume, used(it.bytes, it.bytes_max, size), used(it.inodes, it.inodes_max, count),
    ]))) : null,
    card('Latest events', eventTable(events.slice(-5))),
  ];
}

function disks(server) {
  const row = disk => {
    const ended = known(disk.scrub_age_seconds, seconds => `${age(seconds)} ago`);
    const state = disk.failed ? marked('critical', disk.missing ? 'missing' : 'failed') : disk.draining ? marked('warning', 'draining') : 'works';
    const errors = disk.errors ? marked('warning', count(disk.errors)) : known(disk.errors);
    const scrub = disk.scrubbed === null ? ended : `${ended}; now at ${disk.scrubbed} of ${disk.replicas}`;
    return [
      known(disk.path), known(disk.device), known(disk.serial), disk.kind ?? '-', state, disk.failed ? UNKNOWN : meter(disk.free_bytes, disk.total_bytes),
      disk.free_inodes === null ? '-' : marked(disk.free_inodes < 1000 ? 'warning' : '', count(disk.free_inodes)),
      count(disk.replicas), known(disk.read_per_second, size), known(disk.written_per_second, size),
      errors, known(disk.latency_us, us => `${(us / 1000).toFixed(1)} ms`), disk.fault ?? scrub,
    ];
  };
  const header = ['Disk', 'Device', 'Serial number', 'Kind', 'State', 'Free', 'Free inodes', 'Replicas', 'Read/s', 'Written/s', 'Errors', 'Latency', 'Read whole'];
  return table(header, server.disks.map(row));
}

function servers({ status }) {
  const named = new Set(status.problems.filter(problem => problem.severity !== 'note').map(problem => problem.subject.split(' ')[0]));
  const isFine = server => server.alive && !named.has(`s${server.server}`) && server.disks.every(disk => !disk.errors && !disk.draining);
  const state = server => {
    const heard = server.alive ? (server.delay_us ? 'slow' : 'alive') : server.starting ? 'starting' : server.known ? 'silent' : UNKNOWN;
    const words = [heard, server.state !== 'active' && server.state, server.maintenance_seconds && 'maintenance'];
    return marked(heard === 'alive' ? 'ok' : 'warning', words.filter(Boolean).join(', '));
  };
  // Servers in trouble come first and show their disks, because the list may be long.
  const boxes = status.servers.toSorted((one, other) => isFine(one) - isFine(other)).map(server => {
    const sum = key => server.disks.reduce((all, disk) => all + (disk.failed ? 0 : disk[key]), 0);
    const failed = server.disks.filter(disk => disk.failed).length;
    const cells = [
      el('b', {}, `s${server.server}`), known(server.host), state(server), server.address,
      server.alive ? [`${server.disks.length} ${server.disks.length === 1 ? 'disk' : 'disks'}`, failed ? marked('critical', `, ${failed} failed`) : null] : UNKNOWN,
      server.alive ? meter(sum('free_bytes'), sum('total_bytes')) : UNKNOWN, known(server.version), server.labels.join(', '),
    ];
    const summary = el('summary', {}, cells.map(cell => el('span', {}, cell)));
    const box = el('details', {}, summary, server.alive ? disks(server) : faint('The server does not answer, so its disks are not known.'));
    box.open = unfolded.get(server.server) ?? (!isFine(server) || status.servers.length <= 4);
    // Many servers may be in trouble at once, and each chart is a call of the leader.
    if (box.open && (unfolded.has(server.server) || status.servers.length <= 4)) box.append(serverCharts(server.server));
    summary.addEventListener('click', event => {
      event.preventDefault();
      unfolded.set(server.server, !box.open);
      draw();
    });
    return box;
  });
  return [kinds(status), card('Chunkservers and their disks', boxes.length ? boxes : faint('None.'))];
}

const loadCells = it => [count(it.operations + it.queries), size(it.read_bytes), size(it.written_bytes)];

function busiest({ busiest: all, status }) {
  if (!all) return [card('Load', faint(status.leader ? 'The leader is too old to tell users apart.' : 'Only a leader knows the load.'))];
  const jobs = (title, last, some) => card(title, table(
    ['User', 'Requests/s', 'Calls/s', 'Read/s', 'Written/s', 'Host', 'Program', last],
    some.slice(0, SHOWN_BUSIEST).map(it => [
      it.user ?? known(it.uid), count(it.requests_per_second), ...loadCells(it.per_second),
      it.host + (it.mounts > 1 ? ` +${it.mounts - 1}` : ''), known(it.program), known(it.job),
    ]), 'All mounts are idle.'));
  return [
    jobs('Users, the busiest first', 'Busiest job', all.users),
    jobs('Jobs, the busiest first', 'Job', all.jobs),
    card('Volumes, the busiest first', table(['Calls/s', 'Read/s', 'Written/s', 'Volume'],
      all.volumes.slice(0, SHOWN_BUSIEST).map(it => [...loadCells(it.per_second), it.claim ? `claim ${it.claim}` : it.volume]), 'All mounts are idle.')),
  ];
}

function mounts(state) {
  const rows = state.mounts.map(mount => {
    const load = show => known(mount.per_second, show);
    return [
      `x${mount.mount}`, [mount.host, mount.silent_seconds ? marked('warning', ` silent for ${age(mount.silent_seconds)}`) : null],
      load(it => count(it.operations + it.queries)), load(it => size(it.read_bytes)), load(it => size(it.written_bytes)),
      known(mount.open_files), String(mount.locked_files), mount.staged ? 'csi' : mount.export || '-', known(mount.version),
      known(mount.staged ?? mount.dir),
    ];
  });
  const header = ['Mount', 'Host:pid', 'Calls/s', 'Read/s', 'Written/s', 'Open', 'Locked', 'Export', 'Version', 'Directory'];
  return [card('Mounts, the busiest first', table(header, rows, state.status.leader ? 'None.' : 'Only a leader knows the mounts.'))];
}

function classes(all) {
  const layout = ({ data, parity }) => (data === 1 ? `${parity + 1} ${parity ? 'copies' : 'copy'}` : `${data}+${parity} erasure code`);
  const on = kind => (kind ? ` on ${kind}` : '');
  return card('Storage classes', table(['Class', 'Stored as', 'Later', 'Home', 'Copies in'], all.map(it => [
    it.name + (it.default ? ' (default)' : ''), layout(it) + on(it.kind),
    it.after ? `${layout(it.after)}${on(it.after.kind)} after ${age(it.after.seconds)}` : '-',
    it.survive_region ? 'several regions' : it.home || '-', it.copies.join(', ') || '-',
  ])));
}

function owners(quotas) {
  const share = it => Math.max(it.bytes / (it.bytes_max ?? Infinity), it.inodes / (it.inodes_max ?? Infinity));
  const all = quotas.flatMap(quota => (quota.owners?.all ?? []).map(it => ({ ...it, quota })));
  const rows = all.toSorted((one, other) => share(other) - share(one)).slice(0, SHOWN_OWNERS).map(it => [
    `${it.kind} ${it.id}${it.quota.owners.counting ? ' (counted so far)' : ''}`,
    used(it.bytes, it.bytes_max, size), used(it.inodes, it.inodes_max, count), it.quota.volume,
  ]);
  return rows.length ? card('Quotas of users and groups, the fullest first', table(['Who', 'Bytes', 'Inodes', 'Volume'], rows)) : null;
}

function volumes({ status }) {
  if (!got.volumes?.volumes) return [waiting(got.volumes)];
  const { count: all, volumes: some, exports } = got.volumes;
  const quotas = new Map((status.quotas ?? []).map(it => [it.volume, it]));
  const limits = ({ calls_max: calls, read_bytes_max: read, written_bytes_max: written }) => (
    [calls && `${count(calls)} calls`, read && `${size(read)} read`, written && `${size(written)} written`].filter(Boolean).join(', '));
  const copy = it => el('div', {}, `${it.store}: `, it.age_seconds === null ? marked('warning', 'not finished') : `${age(it.age_seconds)} old`,
    it.lacking_files ? marked('warning', `, lacks ${count(it.lacking_files)} files`) : null);
  const row = (number, path, bytes, inodes, claim) => {
    const quota = quotas.get(path);
    const copies = (status.history?.copies ?? []).filter(it => it.volume === path).map(copy);
    return [
      number, claim ? [el('div', {}, `claim ${claim}`), faint(path)] : path, used(bytes, quota?.bytes_max, size), used(inodes, quota?.inodes_max, count),
      quota?.per_second ? limits(quota.per_second) : '-', copies.length ? copies : '-',
    ];
  };
  const rows = [row('-', '/', status.bytes, status.inodes), ...some.map(it => row(String(it.volume), it.path, it.used_bytes, it.used_inodes, it.claim))];
  return [
    card('Exports', table(['Export', 'Rights', 'From', 'Volume'], exports.map(it => [
      it.name, [it.read_only ? 'read' : 'read, write', it.root && 'root', it.open && 'no credential'].filter(Boolean).join(', '),
      it.from.join(', ') || 'any address', it.volume,
    ]))),
    card('Volumes', all > some.length ? faint(`The first ${some.length} of ${count(all)}; mooseng volume list shows all.`) : null,
      table(['Volume', 'Path', 'Bytes', 'Inodes', 'Limits each second', 'Copies elsewhere'], rows)),
    owners(status.quotas ?? []),
    classes(got.volumes.classes),
  ];
}

function risk() {
  const files = got['at-risk'];
  const again = button('Search again', false, () => { delete got['at-risk']; draw(); load('at-risk'); });
  if (!files?.unreadable) return [waiting(files), again];
  const list = (title, paths) => card(title, table(['Path'], paths.map(path => [path]), files.complete ? 'None.' : 'None found.'));
  return [
    files.complete ? null : el('section', { class: 'warning' }, 'These lists are not complete; mooseng file at-risk may show more.'),
    list('Unreadable', files.unreadable), list('Without redundancy', files.no_redundancy), again,
  ];
}

function eventTable(events) {
  return table(['Time', 'State', 'Event'], events.toReversed().map(event => [
    moment(event.time), event.kind === 'ended' ? marked('ok', 'over') : marked(event.severity, event.severity), event.text,
  ]));
}

// Each page with its function, and the request that it needs when it is opened.
const PAGES = new Map([
  ['#overview', [overview, 'samples']],
  ['#servers', [servers]],
  ['#load', [busiest]],
  ['#mounts', [mounts]],
  ['#volumes', [volumes, 'volumes']],
  ['#risk', [risk, 'at-risk']],
  ['#events', [state => [card('Events', eventTable(state.events))]]],
]);
const current = () => (PAGES.has(location.hash) ? location.hash : '#overview');

function draw() {
  if (!got.state) return;
  drawVerdict();
  for (const link of document.querySelectorAll('nav a')) link.toggleAttribute('aria-current', link.hash === current());
  const main = document.querySelector('main');
  const scrolled = [...main.querySelectorAll('.scroll')].map(box => box.scrollLeft);
  main.replaceChildren(...(got.state instanceof Error ? [] : PAGES.get(current())[0](got.state).filter(Boolean)));
  main.querySelectorAll('.scroll').forEach((box, nth) => { box.scrollLeft = scrolled[nth] ?? 0; });
}

async function load(name) {
  try {
    const answer = await fetch(name, { signal: AbortSignal.timeout(name === 'state' ? 20000 : 60000) });
    got[name] = answer.ok ? await answer.json() : new Error(await answer.text());
  } catch {
    got[name] = new Error('mooseng ui does not answer');
  }
  // Drawing would end a selection, so it waits until the user has copied the text, unless the cluster is lost.
  if (got[name] instanceof Error || getSelection().isCollapsed) draw();
}

function open() {
  const request = PAGES.get(current())[1];
  if (request) load(request);
  draw();
}

async function repeat(name, seconds) {
  await load(name);
  setTimeout(repeat, seconds * 1000, name, seconds);
}

addEventListener('hashchange', open);
repeat('state', 3);
setTimeout(repeat, 60000, 'samples', 60);
open();
