// The pages about the cluster's users: load, mounts, volumes and files at risk.

import { forget, latest } from './api.js';
import { placeholder } from './cluster.js';
import { button, el, faint, marked } from './dom.js';
import { count, dateTime, duration, isKnown, known, layoutName, plural, size } from './format.js';
import { numeric, table, usage } from './table.js';

const LOAD_COLUMNS = ['Metadata ops/s', 'Read/s', 'Write/s'];
const IDLE = 'All clients are idle.';

function loadCells(load) {
  return [numeric(load && load.operations + load.queries), numeric(load?.read_bytes, size), numeric(load?.written_bytes, size)];
}

function jobTable({ title, lastColumn, jobs }) {
  const rows = jobs.map(job => [
    job.user ?? known(job.uid), numeric(job.requests_per_second), ...loadCells(job.per_second),
    job.host + (job.mounts > 1 ? ` +${job.mounts - 1}` : ''), known(job.program), known(job.job),
  ]);
  const note = jobs.some(job => !isKnown(job.uid)) ? 'A ? stands for a client\'s internal activity, or its least busy jobs.' : null;
  return table({ title, columns: ['User', 'Requests/s', ...LOAD_COLUMNS, 'Host', 'Command', lastColumn], rows, note, ifEmpty: IDLE });
}

export function loadPage({ busiest, status }) {
  if (!busiest) {
    return [el('section', {}, faint(status.leader ? 'The leader does not report the load by user.' : 'The load is unknown without a leader.'))];
  }

  const volumes = busiest.volumes.map(volume => [volume.claim ? `claim ${volume.claim}` : volume.volume, ...loadCells(volume.per_second)]);
  return [
    jobTable({ title: 'Busiest users', lastColumn: 'Busiest job', jobs: busiest.users }),
    jobTable({ title: 'Busiest jobs', lastColumn: 'Job', jobs: busiest.jobs }),
    table({ title: 'Busiest volumes', columns: ['Volume', ...LOAD_COLUMNS], rows: volumes, ifEmpty: IDLE }),
  ];
}

export function mountsPage({ mounts, status }) {
  const rows = mounts.map(mount => [
    `x${mount.mount}`, [mount.host, mount.silent_seconds ? marked('warning', ` unreachable for ${duration(mount.silent_seconds)}`) : null],
    ...loadCells(mount.per_second), numeric(mount.open_files), numeric(mount.locked_files), mount.staged ? 'csi' : mount.export || '-',
    known(mount.version), known(mount.staged ?? mount.dir),
  ]);
  return [table({
    title: 'Clients',
    columns: ['Client', 'Host:pid', ...LOAD_COLUMNS, 'Open files', 'Locked files', 'Export', 'Version', 'Mount point'],
    rows,
    ifEmpty: status.leader ? 'None.' : 'The clients are unknown without a leader.',
  })];
}

function rateLimits({ calls_max: operations, read_bytes_max: read, written_bytes_max: write }) {
  const limits = [operations && `${count(operations)} ops/s`, read && `read ${size(read)}/s`, write && `write ${size(write)}/s`];
  return limits.filter(Boolean).join(', ');
}

function offsiteBackup(backup) {
  return el('div', {},
    `${backup.store}: `,
    isKnown(backup.age_seconds) ? `${duration(backup.age_seconds)} old` : marked('warning', 'not finished'),
    backup.lacking_files ? marked('warning', `, ${plural(backup.lacking_files, 'file')} incomplete`) : null);
}

function volumeTable(status, { count: total, volumes }) {
  const quotas = new Map((status.quotas ?? []).map(quota => [quota.volume, quota]));
  const row = ({ volume, path, used_bytes: bytes, used_inodes: inodes, claim }) => {
    const quota = quotas.get(path);
    const backups = (status.history?.copies ?? []).filter(backup => backup.volume === path);
    return [
      String(volume), claim ? [el('div', {}, `claim ${claim}`), faint(path)] : path,
      usage(bytes, quota?.bytes_max, size), usage(inodes, quota?.inodes_max, count),
      quota?.per_second ? rateLimits(quota.per_second) : '-', backups.length ? backups.map(offsiteBackup) : '-',
    ];
  };

  const root = { volume: '-', path: '/', used_bytes: status.bytes, used_inodes: status.inodes };
  return table({
    title: 'Volumes',
    note: total > volumes.length ? `These are the first ${volumes.length} of ${count(total)} volumes. "mooseng volume list" shows all.` : null,
    columns: ['ID', 'Path', 'Used', 'Inodes', 'Rate limits', 'Off-site backups'],
    rows: [root, ...volumes].map(row),
  });
}

function exportTable(exports) {
  const rows = exports.map(entry => [
    entry.name, entry.volume,
    [entry.read_only ? 'read-only' : 'read-write', entry.root && 'root access', entry.open && 'no credential needed'].filter(Boolean).join(', '),
    entry.from.join(', ') || 'any address',
  ]);
  return table({ title: 'Exports', columns: ['Export', 'Volume', 'Access', 'Allowed from'], rows });
}

function ownerQuotas(quotas) {
  const fullness = owner => Math.max(owner.bytes / (owner.bytes_max ?? Infinity), owner.inodes / (owner.inodes_max ?? Infinity));
  const owners = quotas.flatMap(quota => (quota.owners?.all ?? []).map(owner => ({ ...owner, quota })));
  const rows = owners.sort((left, right) => fullness(right) - fullness(left)).map(owner => [
    `${owner.kind} ${owner.id}${owner.quota.owners.counting ? ' (still counting)' : ''}`,
    usage(owner.bytes, owner.bytes_max, size), usage(owner.inodes, owner.inodes_max, count), owner.quota.volume,
  ]);
  return rows.length ? table({ title: 'User and group quotas', columns: ['Owner', 'Used', 'Inodes', 'Volume'], rows }) : null;
}

function classTable(classes) {
  const storedAs = tier => layoutName(tier) + (tier.kind ? ` on ${tier.kind}` : '');
  const rows = classes.map(entry => [
    entry.name + (entry.default && entry.name !== 'default' ? ' (default)' : ''), storedAs(entry),
    entry.after ? `${storedAs(entry.after)} after ${duration(entry.after.seconds)}` : '-',
    entry.survive_region ? 'several regions' : entry.home || '-', entry.copies.join(', ') || '-',
  ]);
  return table({ title: 'Storage classes', columns: ['Class', 'Stored as', 'Converted to', 'Home region', 'Remote replicas in'], rows });
}

export function volumesPage({ status }) {
  const lists = latest('volumes', 30);
  if (!lists?.volumes) return [placeholder(lists)];

  return [volumeTable(status, lists), exportTable(lists.exports), ownerQuotas(status.quotas ?? []), classTable(lists.classes)];
}

export function riskPage() {
  // A scan reads all chunks on the leader, so only the user repeats it.
  const files = latest('at-risk', Infinity);
  const rescan = el('div', { class: 'buttons' }, button({ id: 'rescan', onClick: () => forget('at-risk') }, 'Scan again'));
  if (!files?.unreadable) return [placeholder(files), rescan];

  const ifEmpty = files.complete ? 'None.' : 'None found so far.';
  const list = (title, paths) => table({ title, columns: ['Path'], rows: paths.map(path => [path]), ifEmpty });
  return [
    files.complete ? null : el('section', { class: 'warning' }, 'These lists are incomplete. "mooseng file at-risk" may show more.'),
    list('Unreadable files', files.unreadable),
    list('Files without redundancy', files.no_redundancy),
    faint(`Scanned at ${dateTime(files.receivedAt / 1000)}.`),
    rescan,
  ];
}
