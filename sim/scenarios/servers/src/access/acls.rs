//! Two mounts take turns to create inodes, and to change their modes and ACLs. In some runs leaders
//! fail.
//!
//! Checked: both mounts show the mode and the ACLs of a model that keeps whole ACLs, as Linux does
//! (O1); no call fails (O7); O10.

use mooseng_client::{Client, NewNode, SetAttr, with_umask};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::FileKind;
use mooseng_core::posix::acl::{ACCESS, DEFAULT};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::{masters_know_rules, strike_leaders};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "acls",
    about: "inodes inherit ACLs, and two mounts change modes and ACLs in turns",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &[COMPARED],
    run: |seed| Box::pin(run(seed)),
};

const COMPARED: &str = "ACLs compared";
const PATIENCE: Duration = Duration::from_secs(240);

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).shares(true).clocks_off_ms(50).begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, changes);
    strike_leaders(&day, seed % 3, &mut day.world.rng("strikes"), |_| {}).await;
    program.ends(PATIENCE, "the changes do not end").await;
    day.cluster.converge(&day.world).await;
}

/// The permissions of an ACL.
#[derive(Clone, Copy, Debug)]
struct Listed {
    owner: u32,
    group: u32,
    others: u32,
    /// Those of user 1000, and the mask.
    named: Option<(u32, u32)>,
}

impl Listed {
    fn of_mode(mode: u32) -> Listed {
        Listed { owner: mode >> 6, group: (mode >> 3) & 7, others: mode & 7, named: None }
    }

    fn draw(rng: &mut Rng) -> Listed {
        let named = rng.chance(2, 3).then(|| (rng.below(8) as u32, rng.below(8) as u32));
        Listed { named, ..Listed::of_mode(rng.below(0o1000) as u32) }
    }

    fn mode(self) -> u32 {
        self.owner << 6 | self.named.map_or(self.group, |(_, mask)| mask) << 3 | self.others
    }

    fn chmod(self, mode: u32) -> Listed {
        let new = Listed::of_mode(mode);
        let Some((user, _)) = self.named else { return new };
        Listed { group: self.group, named: Some((user, new.group)), ..new }
    }

    fn value(self) -> Vec<u8> {
        let (user, mask) = self.named.unzip();
        let all = [
            (1, Some(self.owner)),
            (2, user),
            (4, Some(self.group)),
            (16, mask),
            (32, Some(self.others)),
        ];
        let entry = |(tag, given): (u32, Option<u32>)| {
            Some([tag | given? << 16, if tag == 2 { 1000 } else { u32::MAX }])
        };
        let words = std::iter::once(2).chain(all.into_iter().filter_map(entry).flatten());
        words.flat_map(u32::to_le_bytes).collect()
    }
}

#[derive(Clone, Copy, Debug)]
struct Node {
    id: InodeId,
    is_dir: bool,
    /// The bits setuid and sticky, which no ACL changes.
    special: u32,
    access: Listed,
    default: Option<Listed>,
}

async fn changes(machine: Machine) -> impl Sized {
    let mounts = [machine.mount().await, machine.mount().await];
    let mut rng = machine.rng("acls");
    let root =
        Node { id: ROOT, is_dir: true, special: 0, access: Listed::of_mode(0o755), default: None };
    let mut nodes = vec![root];
    let mut turn = 0;
    for nth in 0..150 {
        turn ^= usize::from(rng.chance(1, 8));
        let client = &mounts[turn];
        let at = nodes.len() - 1 - rng.index(nodes.len().min(6));
        let node = &mut nodes[at];
        let new = Listed::draw(&mut rng);
        // A chmod of the cached mode is right only if that is current, which a leader's absence may
        // delay.
        reach(client, &mounts[turn ^ 1], node.id).await;
        match rng.below(8) {
            0 => {
                node.special = *rng.pick(&[0, 0o1000, 0o4000, 0o5000]);
                let set = SetAttr { mode: Some(new.mode() | node.special), ..SetAttr::default() };
                calm(client.setattr(node.id, set).await);
                node.access = node.access.chmod(new.mode());
            }
            1 if rng.chance(1, 2) => {
                calm(client.removexattr(node.id, ACCESS).await);
                node.access = Listed::of_mode(node.access.mode());
            }
            2 | 3 if node.is_dir => {
                node.default = rng.chance(3, 4).then_some(new);
                let value = node.default.map(Listed::value).unwrap_or_default();
                calm(client.setxattr(node.id, DEFAULT, &value, 0).await);
            }
            4.. if node.is_dir => {
                let made = create(client, *node, &nth.to_string(), &mut rng).await;
                if rng.chance(1, 8) {
                    // The other mount's query races with the create.
                    reach(&mounts[turn ^ 1], client, made.id).await;
                }
                compare(client, made).await;
                nodes.push(made);
            }
            _ => {
                calm(client.setxattr(node.id, ACCESS, &new.value(), 0).await);
                node.access = new;
            }
        }
        compare(client, nodes[at]).await;
        if rng.chance(1, 4) {
            let other = &mounts[turn ^ 1];
            reach(other, client, nodes[at].id).await;
            compare(other, nodes[at]).await;
        }
        stats::count(stats::OPERATIONS);
        tokio::time::sleep(Duration::from_millis(rng.below(100))).await;
    }
    mounts
}

/// Fetches an inode's attributes. The mounts pass inode numbers to each other without a lookup,
/// which no program can, so the `other` mount's create may have been answered early and not be
/// applied yet.
async fn reach(client: &Client, other: &Client, ino: InodeId) {
    let mut found = client.getattr_now(ino).await;
    if found == Err(Errno::ESTALE) {
        mooseng_core::mark!("inode is asked for before its create");
        calm(other.fsync_dir(ROOT).await);
        found = client.getattr_now(ino).await;
    }
    calm(found);
}

async fn create(client: &Client, dir: Node, name: &str, rng: &mut Rng) -> Node {
    let mode = rng.below(0o1000) as u32;
    let umask = rng.below(0o1000) as u32;
    let is_dir = rng.chance(2, 3);
    let kind = if is_dir { FileKind::Directory } else { FileKind::Regular };
    let new = NewNode { kind, mode: with_umask(mode, umask), uid: 0, gid: 0, rdev: 0 };
    let name = name.as_bytes();
    let made = if is_dir {
        client.mkdir(dir.id, name, new).await
    } else {
        client.mknod(dir.id, name, new).await
    };
    let access =
        dir.default.map_or(Listed::of_mode(mode & !umask), |acl| acl.chmod(acl.mode() & mode));
    Node {
        id: InodeId(calm(made).inode),
        is_dir,
        special: 0,
        access,
        default: dir.default.filter(|_| is_dir),
    }
}

async fn compare(client: &Client, node: Node) {
    let mode = calm(client.getattr(node.id).await).mode;
    let names = calm(client.listxattr(node.id).await);
    for (name, wanted) in
        [(ACCESS, node.access.named.map(|_| node.access)), (DEFAULT, node.default)]
    {
        let found = client.getxattr(node.id, name).await.map(|value| value.to_vec());
        if found != wanted.map(Listed::value).ok_or(Errno::ENODATA)
            || names.iter().any(|listed| listed == name) != wanted.is_some()
            || mode != node.access.mode() | node.special
        {
            violation(
                Oracle::Linearizability,
                format!("{node:?} has the mode {mode:o}, the names {names:?} and {found:?}"),
            );
        }
        stats::add(COMPARED, u64::from(wanted.is_some()));
    }
}
