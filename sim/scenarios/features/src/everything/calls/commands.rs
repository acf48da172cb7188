//! Draws each command of an administrator. Those about volumes, snapshots, classes and exports name
//! a few of their own. Those that remove a machine name one that does not exist, until `targets` aims
//! them.

use bytes::Bytes;
use mooseng_core::pb::{self, access_request, admin_call::Call, snapshot_cmd, volume_request};
use mooseng_sim_world::rng::Rng;

/// The volume around all drawn ones. A command about a plain directory in it concerns this volume.
pub const TOP: &str = "/drawn-top";
const PATHS: [&str; 5] = ["x", "x", "x/y", "y", "y"];
pub const NAMES: [&str; 2] = ["drawn-p", "drawn-q"];
/// No master, chunkserver or session has this number.
const UNKNOWN: u64 = 1 << 40;

/// Draws a variant by its weight. It does not compile unless each variant is listed.
macro_rules! one_of {
    ($rng:ident, $kind:ty: $($weight:literal $variant:ident($value:expr),)* $(never $($never:ident)|+)?) => {{
        type Kind = $kind;
        let _: fn(Kind) = |kind| match kind {
            $(Kind::$variant(_))|* $($(| Kind::$never(_))+)? => {}
        };
        let mut left = $rng.below(0 $(+ $weight)*) as i64;
        let mut takes = |weight| {
            left -= weight;
            left < 0
        };
        $(if takes($weight) { Kind::$variant($value) } else)* { unreachable!() }
    }};
}

fn path(rng: &mut Rng) -> Bytes {
    format!("{TOP}/{}", rng.pick(&PATHS)).into()
}

fn name(rng: &mut Rng) -> String {
    (*rng.pick(&NAMES)).to_owned()
}

pub fn draw(rng: &mut Rng) -> Call {
    let server = rng.range(1, 4);
    let file = pb::FileInfoRequest { path: path(rng), ..Default::default() };
    let layout = Some(pb::Layout { data: *rng.pick(&[0, 1, 1, 1, 16]), parity: 1 });
    let class = pb::CreateClassRequest { name: name(rng), layout, ..Default::default() };
    let quota =
        pb::QuotaRequest { path: path(rng), inodes: Some(rng.below(3)), ..Default::default() };
    let scrub = Some(pb::change_disk_request::Change::Scrub(Bytes::new()));
    let disk = Bytes::from_static(&[1; 16]);
    let repair = pb::upkeep_cmd::Kind::RepairBytesPerSecond(1 << 30);
    one_of! { rng, Call:
        30 Access(pb::AccessRequest { kind: Some(access(rng)) }),
        24 Volume(volume(rng)),
        16 Snapshot(snapshot(rng)),
        4 Quota(quota),
        4 CreateClass(class),
        3 SetClass(pb::SetClassRequest { path: path(rng), class: name(rng), base: 0 }),
        2 RemoveClass(pb::RemoveClassRequest { name: name(rng) }),
        1 Verdict(Default::default()),
        1 Status(Default::default()),
        1 ListClasses(Default::default()),
        1 ListEvents(Default::default()),
        1 ListSamples(Default::default()),
        1 ListUnreadable(Default::default()),
        1 ListAtRisk(pb::AtRiskRequest { without: vec![server], spare: 1 }),
        1 ListLocks(file),
        1 FileInfo(file),
        1 Scrub(pb::ScrubRequest { path: "/journal".into(), ..Default::default() }),
        1 Masters(pb::MastersRequest { order: rng.below(4) as i32 }),
        1 ChangeDisk(pb::ChangeDiskRequest { server, change: scrub, ..Default::default() }),
        1 Maintain(pb::MaintainCmd { servers: vec![server], for_ms: 0 }),
        1 SetUpkeep(pb::UpkeepCmd { kind: Some(repair) }),
        1 LimitRegion(pb::RegionLimit { region: name(rng), bytes_per_second: 1 << 30 }),
        1 OrderRegions(pb::RegionOrder { regions: vec![name(rng)] }),
        1 LoseRegion(pb::LoseRegionRequest { region: name(rng), home: name(rng) }),
        1 AddMaster(pb::AddMasterRequest { address: name(rng) }),
        1 RemoveMaster(pb::RemoveMasterRequest { node: UNKNOWN }),
        3 DrainServer(pb::DrainServerRequest { server: UNKNOWN, ..Default::default() }),
        3 RemoveServer(pb::RemoveServerRequest { server: UNKNOWN }),
        2 DrainDisk(pb::DrainDiskCmd { server, disk, ..Default::default() }),
        2 Evict(pb::EvictRequest { session: UNKNOWN }),
        1 Backup(pb::BackupRequest { backup: UNKNOWN, after: disk }),
        1 FinishRestore(pb::FinishRestoreRequest { lost: vec![server], confirmed: true }),
        // A master passes the first on for each new process of the run. The administrator in `sharing`
        // draws the others.
        never Enrol | Feed | ListServerSamples
    }
}

/// The name of a command, such as `CreateExport`. A sweep counts the accepted commands by these
/// names, because one that is always refused tests little.
pub fn kind(call: &Call) -> String {
    let text = match call {
        Call::Access(pb::AccessRequest { kind: Some(kind) }) => format!("{kind:?}"),
        Call::Volume(pb::VolumeRequest { kind: Some(kind), .. }) => format!("Volume{kind:?}"),
        Call::Snapshot(pb::SnapshotRequest {
            command: Some(pb::SnapshotCmd { kind: Some(kind), .. }),
            ..
        }) => format!("Snapshot{kind:?}"),
        other => format!("{other:?}"),
    };
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}

fn access(rng: &mut Rng) -> access_request::Kind {
    let volume = pb::CreateVolumeRequest { path: path(rng), ..Default::default() };
    let grant = Some(pb::Grant { read_only: rng.chance(1, 2), ..Default::default() });
    // A mount that names no export must not get this one.
    let from = vec!["192.0.2.0/24".to_owned()];
    let row = Some(pb::ExportRow { name: name(rng), grant, from, ..Default::default() });
    // Only an export with a key can have access keys.
    let public_key =
        rng.chance(3, 4).then(|| pb::Credential::draw(pb::NodeRole::Client).public_key());
    let export = pb::CreateExportRequest {
        export: row.clone(),
        path: if rng.chance(1, 3) { TOP.into() } else { path(rng) },
        public_key: public_key.unwrap_or_default(),
        base: 0,
    };
    let id = name(rng).replace('-', "").to_uppercase();
    let key = pb::AccessKeyRow {
        id: id.clone(),
        secret: "s".repeat(40),
        export: name(rng),
        ..Default::default()
    };
    let limit = Some(pb::KeyLimit { read_only: true, ..Default::default() });
    one_of! { rng, access_request::Kind:
        6 CreateVolume(volume),
        5 RemoveVolume(volume),
        5 CreateExport(export),
        3 RemoveExport(pb::RemoveExportRequest { name: name(rng), now: false }),
        1 Invite(pb::InviteRequest { role: pb::NodeRole::Client.into(), export: name(rng), valid_ms: 2_000, rotate: false }),
        1 SetExport(pb::PutExportCmd { export: row.clone(), old: row }),
        1 AddCredential(export),
        1 AllowAcls(volume),
        2 AddAccessKey(key),
        1 AddLimitedKey(pb::AccessKeyRow { limit, ..key }),
        1 AddReader(pb::AddReaderRequest { name: name(rng), public_key: pb::Credential::draw(pb::NodeRole::Tool).public_key(), administers: false }),
        1 RevokeAccessKey(id),
        1 List(Default::default()),
        1 ListPage(pb::Page { limit: 2, ..Default::default() }),
        1 ListAccessKeys(Default::default()),
        1 CreateAuthority(path(rng)),
        1 Enforce(Default::default()),
        1 Token(pb::TokenRequest { role: pb::NodeRole::Client.into(), rotate: true }),
        1 Admit(pb::AdmitRequest { code: name(rng), confirmed: true, like: name(rng) }),
        1 Revoke(path(rng)),
        2 Rotate(Default::default()),
    }
}

fn volume(rng: &mut Rng) -> pb::VolumeRequest {
    let snapshot = if rng.chance(1, 2) { name(rng) } else { String::new() };
    let source = pb::Descent { path: path(rng), name: snapshot.into(), ..Default::default() };
    let new = pb::NewVolume {
        class: if rng.chance(1, 4) { name(rng) } else { String::new() },
        source: rng.chance(1, 2).then_some(source),
        is_view: rng.chance(1, 4),
        ..Default::default()
    };
    let kind = one_of! { rng, volume_request::Kind:
        8 Create(new),
        4 Remove(Default::default()),
        1 List(pb::Page { limit: 2, ..Default::default() }),
    };
    pb::VolumeRequest { path: path(rng), kind: Some(kind), ..Default::default() }
}

fn snapshot(rng: &mut Rng) -> pb::SnapshotRequest {
    let new = pb::SnapshotRow { name: name(rng).into(), nonce: rng.u64(), ..Default::default() };
    let kind = one_of! { rng, snapshot_cmd::Kind:
        5 Take(new),
        4 Delete(name(rng).into()),
        3 Schedule(pb::ScheduleRow { hourly: rng.below(3) as u32, ..Default::default() }),
        1 History(pb::History::Off.into()),
        1 EmptyTrash(true),
        1 Report(pb::JobReport { place: name(rng), job: pb::StoreJob::Verify.into(), why: name(rng) }),
        // The programs of `copies` give the first two, and only the leader gives the others.
        never Lock | Sent | Release | Purge | Mark | Expire
    };
    let command = Some(pb::SnapshotCmd { volume: 0, kind: Some(kind) });
    let command = command.filter(|_| rng.chance(7, 8));
    pb::SnapshotRequest { path: path(rng), command, with_sizes: true, ..Default::default() }
}
