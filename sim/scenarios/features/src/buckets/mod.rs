//! Two tenants share a gateway, and a mount shows the files of both. Each scenario tells short
//! stories on a calm day, and says after each step what an anonymous client may read.
//!
//! Not checked: faults (`objects`, `everything`), and HTTP, which tests with real daemons have.

mod lifecycle;
mod mutants;
mod overload;
mod publishing;
mod restores;
mod upgrade;

use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::limits::RULES;
use mooseng_core::pb::{self, About, Condition, access_request::Kind, admin_call::Call};
use mooseng_objects::{Acl, Bucket, Error, Rights, Setting, Store};
use mooseng_sim_servers::upkeep::insist;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::cluster::mounts::connect_to;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, Process};
use mooseng_sim_world::scenario::Subject;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::newcomers::Identified;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        publishing::SCENARIO,
        restores::SCENARIO,
        lifecycle::SCENARIO,
        overload::SCENARIO,
        upgrade::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};

const MASTER: &str = "m1";
/// The counter of expectations that were met.
const COMPARED: &str = "answers of buckets compared";
/// No program of these scenarios takes longer.
const PATIENCE: Duration = Duration::from_secs(500);
/// The volume of the export `blue`, and of `guest`, whose user is only in the owner's group.
const BLUE: &str = "/blue";
/// The volume of the export `red`.
const RED: &str = "/red";

fn access(kind: Kind) -> Call {
    Call::Access(pb::AccessRequest { kind: Some(kind) })
}

fn create_export(name: &str, path: &'static str, all_as: Option<pb::Owner>) -> Call {
    let grant = Some(pb::Grant { all_as, squash: all_as.is_some(), ..Default::default() });
    let export = Some(pb::ExportRow { name: name.to_owned(), grant, ..Default::default() });
    let path = path.into();
    access(Kind::CreateExport(pb::CreateExportRequest { export, path, ..Default::default() }))
}

/// A cluster with a trash, both volumes, their exports, and the export `all` of the root.
async fn begin(seed: u64) -> Day {
    begin_with_rules(seed, RULES).await
}

/// The same with a master that knows the rules up to this number.
async fn begin_with_rules(seed: u64, rules: u32) -> Day {
    let day = CalmDay::new(seed).production_limits().trash_s(3_600).prepare();
    day.cluster.install(MASTER, rules);
    Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.form().await;
    if rules == RULES {
        masters_know_rules(&day).await;
    }

    let owner = |uid, gid| Some(pb::Owner { uid, gid });
    for (path, owner) in [(BLUE, owner(1000, 1000)), (RED, owner(1002, 1002))] {
        let volume = pb::CreateVolumeRequest { path: path.into(), owner, base: 0 };
        insist(&day, access(Kind::CreateVolume(volume))).await;
    }
    insist(&day, create_export("blue", BLUE, owner(1000, 1000))).await;
    insist(&day, create_export("guest", BLUE, owner(1001, 1000))).await;
    insist(&day, create_export("red", RED, owner(1002, 1002))).await;
    insist(&day, create_export("all", "", None)).await;
    day
}

/// A gateway that serves these exports, in this order.
async fn gateway<const N: usize>(machine: &Machine, exports: [&str; N]) -> [Store; N] {
    let mut config = machine.config.clone();
    config.limits = Arc::new(Store::limits(&config.limits));
    let mut stores = Vec::new();
    for export in exports {
        let client = connect_to(&machine.context, &config, export).await;
        stores.push(Store::over(client, "simulated").expect("the masters know objects"));
    }
    let mut joined = Store::join(stores).into_iter();
    [(); N].map(|()| joined.next().expect("each export has a store"))
}

/// A process of root on a new mount of an export.
async fn mount(machine: &Machine, export: &str) -> Process {
    let client = connect_to(&machine.context, &machine.config, export).await;
    Kernel::new(client, machine.config.limits.attr_ttl, machine.rng("kernel")).process()
}

#[track_caller]
fn expect<T: PartialEq + Debug>(what: &str, found: &T, right: &T) {
    if found != right {
        violation(Oracle::Objects, format!("{what}: {found:?}, where {right:?} is right"));
    }
    stats::count(COMPARED);
}

/// The result of a request that nothing hinders.
#[track_caller]
fn served<T>(outcome: Result<T, Error>) -> T {
    let place = std::panic::Location::caller();
    outcome.unwrap_or_else(|error| violation(Oracle::Objects, format!("{place} gets {error:?}")))
}

/// Stores an object whose content is its key, perhaps with an ACL.
async fn try_put(bucket: &Bucket, key: &str, acl: Option<Acl>) -> Result<(), Error> {
    let about = match acl {
        Some(acl) => bucket.with_acl(key, About::default(), acl).await?,
        None => About::default(),
    };
    bucket.put(key, Bytes::from(key.to_owned()), about, Condition::default()).await.map(drop)
}

/// Makes a bucket unless it exists, and stores these objects without an ACL.
async fn fill(store: &Store, name: &str, keys: &[&str]) -> Bucket {
    let bucket = served(store.create_bucket(name, &Rights::Export).await);
    for key in keys {
        served(try_put(&bucket, key, None).await);
    }
    bucket
}

/// Stores a policy that lets anonymous clients read all objects.
async fn publish(bucket: &Bucket) -> Result<(), Error> {
    let reads = vec![pb::Pattern { text: String::new(), is_prefix: true }];
    let policy = Some(pb::PublicPolicy { reads, lists: Vec::new() });
    bucket
        .configure(Setting::Policy, Some(pb::BucketSetting { policy, ..Default::default() }))
        .await
}

/// Stores a lifecycle rule for the objects with this prefix.
async fn expire_after(bucket: &Bucket, prefix: &str, age: Duration) {
    let rule = pb::ExpiryRule {
        prefix: prefix.to_owned(),
        objects_s: age.as_secs(),
        ..Default::default()
    };
    let setting = pb::BucketSetting::with_rules(vec![rule]);
    served(bucket.configure(Setting::Lifecycle, Some(setting)).await);
}

/// The owner of the object that an anonymous client gets for `BUCKET/KEY` from the gateway of this
/// store; `None` if the client is refused.
async fn visit(gateway: &Store, path: &str) -> Option<u32> {
    let (name, key) = path.split_once('/').expect("the path has a bucket");
    let store = served(gateway.publisher(name, Some(key)).await)?;
    match served(store.bucket(name, &Rights::Anonymous).await).get(key).await {
        Err(Error::NoSuchKey | Error::Failed(Errno::EACCES)) => None,
        found => Some(served(found).attr.uid),
    }
}

/// Anonymous clients must get exactly the first objects, of all these.
async fn expect_public(gateway: &Store, when: &str, public: &[&str], private: &[&str]) {
    let mut found = Vec::new();
    for path in public.iter().chain(private) {
        found.extend(visit(gateway, path).await.map(|_| *path));
    }
    expect(&format!("public {when}"), &&found[..], &public);
}
