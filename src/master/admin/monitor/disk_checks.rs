//! The checks about disks, their kinds and their drains. `checks` has their list.

use super::checks::{Found, has_heard_all, of_masters, of_servers, span, whole};
use mooseng_core::guard;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, DiskStatus, DrainWait, ServerState, ServerStatus, StatusReply};

/// The findings about the disks of chunkservers that answer. `find` returns the end of a sentence
/// that begins with the disk, and the remedy.
fn of_disks(
    status: &StatusReply,
    find: impl Fn(&ServerStatus, &DiskStatus) -> Option<(String, String)>,
) -> Vec<Found> {
    let found = |(server, disk): (&ServerStatus, &DiskStatus)| {
        let (text, remedy) = find(server, disk)?;
        let id = server.server;
        let name = if disk.path.is_empty() { disk.id() } else { disk.path.clone() };
        let owner = super::checks::with_host(format_args!("s{id}"), &server.host);
        Some([
            format!("s{id} {name}"),
            format!("disk {name} on chunkserver {owner} {text}"),
            remedy,
        ])
    };
    let alive = status.servers.iter().filter(|server| server.alive);
    alive.flat_map(|it| it.disks.iter().map(move |disk| (it, disk))).filter_map(found).collect()
}

/// How the disk leaves its server. A server that does not probe its disks may be too old for the
/// command.
fn removal(server: &ServerStatus, disk: &DiskStatus) -> String {
    if disk.is_missing || disk.latency_us.is_some() {
        return format!("run `mooseng chunkserver remove-disk s{} {}`", server.server, disk.id());
    }
    format!("restart the chunkserver without this disk, passing --forget-disk {}", disk.id())
}

/// Whether the disk gets new replicas now. The status has only its share of its file system.
fn has_room(disk: &DiskStatus) -> bool {
    disk.takes_replicas()
        && mooseng_placement::has_room(disk.free_bytes.saturating_mul(u64::from(disk.sharers) + 1))
}

fn is_active(server: &ServerStatus) -> bool {
    server.alive && server.state() == ServerState::Active
}

pub(super) fn disk_failed(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_disks(status, |server, disk| {
        let why = if disk.fault.is_empty() { String::new() } else { format!(" ({})", disk.fault) };
        let (text, remedy) = match (disk.is_missing, disk.replicas) {
            (true, _) => (
                "is missing",
                "mount it, and the chunkserver will use it again; if it \
                                is lost,"
                    .to_owned(),
            ),
            (false, 0) => ("has failed", "the cluster no longer needs any data on it:".to_owned()),
            (false, _) if disk.fault == pb::HANGS => {
                let remedy = "its replicas cannot be deleted while it hangs; if it does not \
                              recover, wait until no chunks are under-replicated or \
                              unreadable, then";
                let text = format!("has failed{why}");
                return Some((text, format!("{remedy} {} --force", removal(server, disk))));
            }
            (false, left) => (
                "has failed",
                format!(
                    "leave it in place until its replicas have been rebuilt elsewhere ({left} \
                     left); then"
                ),
            ),
        };
        disk.failed.then(|| (format!("{text}{why}"), format!("{remedy} {}", removal(server, disk))))
    })
}

fn retirement(server: &ServerStatus, disk: &DiskStatus) -> String {
    let drain = format!("mooseng chunkserver drain s{} --disk {}", server.server, disk.id());
    format!("check the device and its cable; to replace it, run `{drain}`")
}

pub(super) fn disk_ailing(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_disks(status, |server, disk| {
        let text = format!(
            "is failing ({} errors), and receives new replicas only as a last resort",
            disk.errors
        );
        (disk.is_ailing && !disk.failed).then(|| (text, retirement(server, disk)))
    })
}

pub(super) fn disk_slow(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_disks(status, |server, disk| {
        let text = "is slow: syncing one block takes more than half a second".to_owned();
        (disk.is_slow && !disk.failed).then(|| (text, retirement(server, disk)))
    })
}

pub(super) fn disk_out_of_inodes(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_disks(status, |_, disk| {
        let remedy = "remove unrelated files from its filesystem, or drain it and reformat it with \
             more inodes";
        (disk.is_out_of_inodes() && !disk.failed)
            .then(|| ("has no inodes left".to_owned(), remedy.to_owned()))
    })
}

pub(super) fn disk_in_clear(status: &StatusReply, limits: &Limits) -> Vec<Found> {
    let find = |encryption| {
        let text = match encryption {
            _ if !limits.require_encryption => return None,
            pb::Encryption::Fscrypt | pb::Encryption::DmCrypt => return None,
            pb::Encryption::None => "stores its data unencrypted",
            pb::Encryption::Unspecified => "may be storing its data unencrypted",
        };
        let remedy =
            "move its data directory to fscrypt or dm-crypt, or disable require_encryption";
        Some((text.to_owned(), remedy.to_owned()))
    };
    let masters = of_masters(status, |it| find(it.encryption()).filter(|_| it.answers));
    [masters, of_disks(status, |_, it| find(it.encryption()).filter(|_| !it.failed))].concat()
}

pub(super) fn disk_unprobed(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let is_unprobed = |it: &&ServerStatus| {
        it.alive && it.disks.iter().any(|it| !it.failed && it.latency_us.is_none())
    };
    let count = status.servers.iter().filter(is_unprobed).count();
    let text = format!(
        "{count} chunkservers do not probe their disks, so a disk fault is only detected when a \
         client hits it"
    );
    whole(count > 0, text, "upgrade them, and keep probe_period_ms above 0")
}

/// While new files find no room at all, `disks_full` says so.
pub(super) fn server_full(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_servers(status, |server| {
        let is_full = server.disks.iter().any(DiskStatus::takes_replicas)
            && !server.disks.iter().any(has_room);
        let remedy = "remove unrelated files from its disks, or add a disk".to_owned();
        guard!(FULL_SERVER_NOT_NAMED, is_active(server) && is_full && status.free_bytes > 0)
            .then(|| ("has no free space for new replicas".to_owned(), remedy))
    })
}

pub(super) fn kind_full(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let found = |(class, kind, layout): (&pb::StorageClass, &String, Option<pb::Layout>)| {
        let has_kind = |it: &&ServerStatus| {
            is_active(it) && it.disks.iter().any(|it| it.kind == *kind && has_room(it))
        };
        let have = status.servers.iter().filter(has_kind).count();
        let needed = layout?.data + layout?.parity;
        let meanwhile = match class.tiers.as_ref()?.strict {
            true => "the class is strict, so writes may fail",
            false => "its data is stored on other disks for now",
        };
        let name = &class.name;
        let text = format!(
            "class {name} needs {needed} chunkservers with free space on {kind}, but the cluster \
             has {have}: {meanwhile}"
        );
        let remedy = format!(
            "add disks of device class {kind}, or remove files; `mooseng chunkserver disks` shows \
             each disk's device class"
        );
        (!kind.is_empty() && have < needed as usize)
            .then(|| [format!("{name} {kind}"), text, remedy])
    };
    let classes =
        status.default_class.iter().chain(&status.classes).filter(|_| has_heard_all(status));
    let wanted = classes.filter_map(|class| {
        let tiers = class.tiers.as_ref()?;
        let later = class.after.and_then(|after| after.layout);
        Some([(class, &tiers.kind, class.layout), (class, &tiers.later_kind, later)])
    });
    let mut all = Vec::from_iter(wanted.flatten().filter_map(found));
    all.dedup_by(|one, other| one[0] == other[0]);
    all
}

pub(super) fn label_lost(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let in_use = || status.servers.iter().filter(|server| server.state() != ServerState::Removed);
    of_servers(status, |server| {
        let is_missed = |lost: &&String| {
            in_use()
                .flat_map(|other| &other.labels)
                .any(|label| pb::label_name(label) == pb::label_name(lost))
        };
        let lost = Vec::from_iter(server.lost_labels.iter().filter(is_missed).map(String::as_str));
        let name = pb::label_name(lost.first().filter(|_| server.state() != ServerState::Removed)?);
        let remedy = format!(
            "restart it with its labels, or with `{name}=` to remove the label intentionally"
        );
        Some((format!("restarted without its labels {}", lost.join(",")), remedy))
    })
}

pub(super) fn drain_stuck(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_servers(status, |server| {
        let remedy = "add disks or chunkservers, or remove files and empty the trash; a drain \
                      leaves 5% of each disk free for users";
        (server.alive && server.drain_wait() == DrainWait::Room)
            .then(|| ("has a drain that is waiting for free space".to_owned(), remedy.to_owned()))
    })
}

/// The state of a drain that has replicas left, and the remedy.
fn draining(status: &StatusReply, server: &ServerStatus, left: u64) -> (String, String) {
    let keep = span(status.upkeep.as_ref().map_or(0, |upkeep| upkeep.keep_ms));
    let remedy = match server.drain_wait() {
        DrainWait::Delay => format!(
            "these replicas were moved or are no longer needed, but are kept for the backup \
             retention time of {keep}; see `mooseng backup keep`"
        ),
        DrainWait::Room | DrainWait::None => "leave it running".to_owned(),
    };
    (format!("is being drained and has {left} replicas left"), remedy)
}

pub(super) fn server_draining(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_servers(status, |server| {
        (server.state() == ServerState::Draining).then(|| match server.replicas {
            _ if !server.alive => {
                ("is being drained".to_owned(), "its replica count is currently unknown".to_owned())
            }
            0 => ("is drained".to_owned(), "you can stop it now".to_owned()),
            left => draining(status, server, left),
        })
    })
}

pub(super) fn disk_draining(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_disks(status, |server, disk| {
        (disk.draining && !disk.failed).then(|| match disk.replicas {
            0 => ("is drained".to_owned(), removal(server, disk)),
            left => draining(status, server, left),
        })
    })
}
