// The pages about the cluster's machines: the overview, the chunkservers and the events.

import { latest } from './api.js';
import { BYTES, BYTES_PER_SECOND, PER_SECOND, chart, levels, rates } from './chart.js';
import { button, el, faint, marked } from './dom.js';
import { UNKNOWN, count, dateTime, duration, isKnown, known, layoutName, plural, size } from './format.js';
import { keyed, numeric, table, usage } from './table.js';

const TIME_RANGES = { Hour: 3600, Day: 86400, Month: 30 * 86400, Year: 365 * 86400 };
let timeRange = TIME_RANGES.Hour;
// The chunkserver whose charts are shown.
let selectedServer = null;

// Stands in for a response that has not arrived, or has failed.
export const placeholder = response => el('section', {}, faint(response instanceof Error ? response.message : 'Loading…'));

const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);
const workingDisks = server => (server.alive ? server.disks.filter(disk => !disk.failed) : []);

function diskUsage(disks) {
  const total = sum(disks, disk => disk.total_bytes);
  return total ? usage(total - sum(disks, disk => disk.free_bytes), total, size) : numeric(null);
}

function throughputChart(title, samples) {
  const series = [{ name: 'write', points: rates(samples, 'written_bytes') }, { name: 'read', points: rates(samples, 'read_bytes') }];
  return chart({ title, unit: BYTES_PER_SECOND, series });
}

function spaceChart(title, samples) {
  const series = [
    { name: 'used', points: levels(samples, sample => sample.bytes) },
    { name: 'capacity', points: levels(samples, sample => sample.bytes + sample.free_bytes) },
  ];
  return chart({ title, unit: BYTES, series });
}

function clusterCharts() {
  const all = latest('samples', 30);
  if (!Array.isArray(all)) return placeholder(all);

  const samples = all.filter(sample => sample.time > Date.now() / 1000 - timeRange);
  const operations = [{ name: 'write', points: rates(samples, 'operations') }, { name: 'read', points: rates(samples, 'queries') }];
  const rangeButton = ([name, seconds]) => button({ id: name, isPressed: timeRange === seconds, onClick: () => { timeRange = seconds; } }, name);
  return el('div', {},
    el('div', { class: 'buttons' }, Object.entries(TIME_RANGES).map(rangeButton)),
    el('div', { class: 'charts' },
      throughputChart('Throughput', samples),
      chart({ title: 'Metadata operations', unit: PER_SECOND, series: operations }),
      spaceChart('File data', samples)));
}

function tiles(status) {
  const tile = (name, value) => el('section', {}, marked('faint', name), el('b', {}, value));
  const ifCounted = text => (status.counted ? text : UNKNOWN);
  const disks = status.servers.flatMap(workingDisks);
  const total = sum(disks, disk => disk.total_bytes);
  const usedPercent = total ? `${Math.floor(100 - sum(disks, disk => disk.free_bytes) / total * 100)}%` : UNKNOWN;
  const backupAge = upkeep => (isKnown(upkeep.backup_age_seconds) ? `${duration(upkeep.backup_age_seconds)} ago` : 'never');

  return el('div', { class: 'tiles' },
    tile('Disk space used', ifCounted(usedPercent)),
    tile('Used by files', size(status.bytes - (status.history?.trash_bytes ?? 0))),
    tile('Used by trash', known(status.history?.trash_bytes, size)),
    tile('Used by snapshots', known(status.history?.snapshot_bytes, size)),
    tile('Available for files', ifCounted(size(status.free_bytes))),
    tile('Inodes', count(status.inodes)),
    tile('Chunkservers up', `${ifCounted(status.servers.filter(server => server.alive).length)} of ${status.servers.length}`),
    tile('Clients', status.leader ? count(status.sessions) : UNKNOWN),
    tile('Metadata backup', known(status.upkeep, backupAge)));
}

function redundancyRow({ data, parity, available, readable, chunks }) {
  const wanted = data + parity;
  let state = keyed(3, marked('ok', 'healthy'));
  if (!readable) state = keyed(0, marked('critical', 'unreadable'));
  else if (available < wanted) state = available > data ? keyed(2, marked('warning', 'degraded')) : keyed(1, marked('warning', 'no redundancy left'));

  return [layoutName({ data, parity }), keyed(available, `${available} of ${wanted} ${data === 1 ? 'replicas' : 'shards'}`), numeric(chunks), state];
}

function redundancy(status) {
  const groups = status.counted ? status.chunks_by_redundancy : [];
  const rows = groups.map(redundancyRow);

  // A large cluster does not count its healthy chunks by layout, and an older leader counts none by layout.
  const addRest = (total, isListed, state) => {
    const rest = total - sum(groups.filter(isListed), group => group.chunks);
    if (status.counted && rest > 0) rows.push(['any', keyed(null, '-'), numeric(rest), state]);
  };
  const isHealthy = group => group.readable && group.available >= group.data + group.parity;
  addRest(status.unreadable, group => !group.readable, keyed(0, marked('critical', 'unreadable')));
  addRest(status.under_replicated, group => group.readable && !isHealthy(group), keyed(2, marked('warning', 'degraded')));
  addRest(status.chunks - status.unreadable - status.under_replicated, isHealthy, keyed(3, marked('ok', 'healthy')));

  return table({
    title: 'Chunks by redundancy',
    columns: ['Wanted', 'Available', 'Chunks', 'State'],
    rows: rows.sort((left, right) => left[3].key - right[3].key),
    ifEmpty: status.counted ? 'The cluster has no chunks.' : 'Unknown until a leader has counted the chunks.',
  });
}

function backgroundJobs({ upkeep }) {
  if (!upkeep) return null;

  const progress = (bytes, rate) => (rate ? `${size(rate)}/s, about ${duration(Math.ceil(bytes / rate))} left` : 'not progressing');
  const moving = progress(upkeep.balancing_bytes + upkeep.tiering_bytes + upkeep.moving_bytes, upkeep.moved_per_second);
  const waiting = obstacle => (obstacle ? `waiting: ${obstacle}` : moving);
  const jobs = [
    ['Repair and drains', upkeep.repairing_bytes, progress(upkeep.repairing_bytes, upkeep.repaired_per_second)],
    ['Rebalancing', upkeep.balancing_bytes, waiting(upkeep.balancing_obstacle)],
    ['Tiering', upkeep.tiering_bytes, waiting(upkeep.tiering_obstacle)],
    ['Compaction and conversion', upkeep.moving_bytes, waiting(upkeep.moving_obstacle)],
  ];
  const rows = jobs.filter(([, bytes]) => bytes).map(([name, bytes, state]) => [name, numeric(bytes, size), state]);
  return rows.length ? table({ title: 'Background jobs', columns: ['Job', 'Remaining', 'Progress'], rows }) : null;
}

function deviceClasses(status) {
  const rows = Object.entries(status.kinds).map(([name, disks]) => [name, numeric(disks.disks), diskUsage([disks])]);
  return rows.length ? table({ title: 'Device classes', columns: ['Device class', 'Disks', 'Used'], rows }) : null;
}

function masters(status) {
  const role = master => ['leader', 'voter', 'observer'].find(name => master[name]) ?? 'learner';
  const state = isUp => (isUp ? marked('ok', 'up') : marked('critical', 'unreachable'));
  const rows = status.masters.map(master => [
    `m${master.node}`, known(master.host), role(master), known(master.alive, state), numeric(master.last_index || null),
    known(master.version), master.address,
  ]);
  return table({ title: 'Masters', columns: ['Master', 'Host', 'Role', 'State', 'Log index', 'Version', 'Address'], rows });
}

function regionTable({ status, regions }) {
  const ifCounted = text => (status.counted ? text : UNKNOWN);
  const rows = Object.entries(regions).filter(([name]) => name).map(([name, region]) => [
    name, region.masters.map(node => `m${node}`).join(', '), `${ifCounted(region.alive)} of ${region.servers}`,
    keyed(region.behind_seconds, ifCounted(`${size(region.behind_bytes)}, ${duration(region.behind_seconds)}`)),
  ]);
  return rows.length ? table({ title: 'Regions', columns: ['Region', 'Masters', 'Chunkservers up', 'Replication lag'], rows }) : null;
}

function fullestQuotas(status) {
  const rows = (status.quotas ?? []).slice(0, 10).map(quota => [
    quota.volume, usage(quota.bytes, quota.bytes_max, size), usage(quota.inodes, quota.inodes_max, count),
  ]);
  return rows.length ? table({ title: 'Fullest quotas', columns: ['Volume', 'Used', 'Inodes'], rows }) : null;
}

function eventTable(title, events) {
  const rows = events.toReversed().map(event => [
    numeric(event.time, dateTime), event.kind === 'ended' ? marked('ok', 'resolved') : marked(event.severity, event.severity), event.text,
  ]);
  return table({ title, columns: ['Time', 'Severity', 'Event'], rows });
}

export function overviewPage(state) {
  const { status } = state;
  return [
    tiles(status), clusterCharts(), redundancy(status), backgroundJobs(status), deviceClasses(status), masters(status),
    regionTable(state), fullestQuotas(status), eventTable('Latest events', state.events.slice(-5)),
  ];
}

export const eventsPage = ({ events }) => [eventTable('Events', events)];

function serverState(server) {
  let reach = server.known ? 'unreachable' : UNKNOWN;
  if (server.alive) reach = server.delay_us ? 'slow' : 'up';
  else if (server.starting) reach = 'starting';

  const words = [reach, server.state !== 'active' && server.state, server.maintenance_seconds && 'in maintenance'];
  return marked(reach === 'up' ? 'ok' : 'warning', words.filter(Boolean).join(', '));
}

function serverRow(server) {
  const name = `s${server.server}`;
  const isPressed = selectedServer === server.server;
  const onClick = () => { selectedServer = isPressed ? null : server.server; };
  const failed = server.disks.filter(disk => disk.failed).length;
  const disks = keyed(server.disks.length, plural(server.disks.length, 'disk'), failed ? marked('critical', `, ${failed} failed`) : null);

  return [
    button({ id: name, isPressed, onClick }, name), known(server.host), serverState(server), diskUsage(workingDisks(server)),
    server.alive ? disks : numeric(null), server.address, known(server.version), server.labels.join(', '),
  ];
}

function diskRow(server, disk) {
  let state = disk.draining ? marked('warning', 'draining') : marked('ok', 'active');
  if (disk.failed) state = marked('critical', disk.missing ? 'missing' : 'failed');

  const lastScrub = known(disk.scrub_age_seconds, seconds => `${duration(seconds)} ago`);
  const scrub = isKnown(disk.scrubbed) ? `${lastScrub}; running, ${disk.scrubbed} of ${disk.replicas}` : lastScrub;
  const inodes = isKnown(disk.free_inodes) ? marked(disk.free_inodes < 1000 ? 'warning' : '', count(disk.free_inodes)) : '-';
  return [
    `s${server.server}`, known(server.host), known(disk.path), [state, disk.fault && faint(disk.fault)], diskUsage(disk.failed ? [] : [disk]),
    disk.kind ?? '-', numeric(disk.replicas), numeric(disk.read_per_second, size), numeric(disk.written_per_second, size),
    keyed(disk.errors, marked(disk.errors ? 'warning' : '', known(disk.errors, count))),
    numeric(disk.latency_us, us => `${(us / 1000).toFixed(1)} ms`), keyed(disk.free_inodes, inodes),
    known(disk.device), known(disk.serial), keyed(disk.scrub_age_seconds, scrub),
  ];
}

function serverCharts(server) {
  const samples = latest(`samples/${server.server}`, 30);
  if (!Array.isArray(samples)) return placeholder(samples);

  const name = server.host ? `s${server.server} (${server.host})` : `s${server.server}`;
  return el('div', { class: 'charts' }, throughputChart(`Disk throughput of ${name}`, samples), spaceChart(`Disk space of ${name}`, samples));
}

export function serversPage({ status }) {
  const problems = status.problems.filter(problem => problem.severity !== 'note');
  const troubled = new Set(problems.map(problem => problem.subject.split(' ')[0]));
  const isFine = server => server.alive && !troubled.has(`s${server.server}`) && server.disks.every(disk => !disk.errors && !disk.draining);
  // The list may be long, so the servers with problems come first.
  const servers = status.servers.toSorted((left, right) => isFine(left) - isFine(right));
  const selected = servers.find(server => server.server === selectedServer);

  return [
    selected && serverCharts(selected),
    table({
      title: 'Chunkservers',
      note: 'Select a chunkserver to see its charts.',
      columns: ['Server', 'Host', 'State', 'Used', 'Disks', 'Address', 'Version', 'Labels'],
      rows: servers.map(serverRow),
    }),
    table({
      title: 'Disks',
      note: servers.every(server => server.alive) ? null : 'The disks of unreachable chunkservers are not shown.',
      columns: [
        'Server', 'Host', 'Disk', 'State', 'Used', 'Device class', 'Replicas', 'Read/s', 'Write/s', 'Errors', 'Latency', 'Free inodes',
        'Device', 'Serial number', 'Last scrub',
      ],
      rows: servers.filter(server => server.alive).flatMap(server => server.disks.map(disk => diskRow(server, disk))),
    }),
    deviceClasses(status),
  ];
}
