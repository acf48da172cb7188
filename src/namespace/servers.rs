//! The cluster: its identity, masters, chunkservers and storage classes.

use super::chunks::vet_layout;
use super::state::{Inode, Outcome, State};
use super::tables::{
    ClassNames, Classes, Cluster, MasterIncarnations, Masters, ServerChunks, ServerUuids, Servers,
};
use super::usage::Charge;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{ChunkId, NodeId, ROOT, ServerId, Uuid};
use mooseng_core::mark;
use mooseng_core::pb::{
    self, Attr, ClusterRow, FileKind, IdRow, InodeRow, MasterRow, ServerRow, ServerState,
    StorageClass,
};
use mooseng_core::posix::{FIRST_COOKIE, Feature};
use mooseng_tables::Read;

/// Number of the master that founded the cluster.
const FOUNDER: u64 = 1;
/// Most lost labels that the row of a server keeps.
const LOST_LABELS_MAX: usize = 8;
/// The name of class 0.
pub const DEFAULT_CLASS: &str = "default";

impl State<'_> {
    /// Initialises an empty state machine with the cluster's identity, its bounds, the default
    /// class and the root directory. Repeating the command changes nothing; EEXIST if it names
    /// another cluster.
    pub fn init_cluster(&mut self, cmd: &pb::InitClusterCmd) -> Outcome<u64> {
        if let Some(known) = self.db.get::<Cluster>(&0)? {
            let same = known.cluster == cmd.cluster;
            return if same { Ok(known.cluster_epoch) } else { Err(Errno::EEXIST.into()) };
        }
        refuse_if(Uuid::from_bytes(&cmd.cluster).is_none(), Errno::EINVAL)?;
        vet_layout(cmd.default_layout.as_ref())?;
        self.raise_ids(cmd.cluster_epoch)?;
        let limits = cmd.limits.unwrap_or(self.limits);
        self.limits = limits;
        self.ready = true;
        self.db.put::<Cluster>(
            &0,
            &ClusterRow {
                cluster: cmd.cluster.clone(),
                cluster_epoch: cmd.cluster_epoch,
                limits: Some(limits),
            },
        )?;
        self.counters.next_inode = self.counters.next_inode.max(ROOT.get() + 1);
        self.put_class_row(
            0,
            DEFAULT_CLASS,
            &pb::PutClassCmd { layout: cmd.default_layout, ..Default::default() },
        )?;
        self.make_root()?;
        self.counters.counted = self.has(Feature::Quotas);
        if self.has(Feature::History) {
            self.set_history(0, cmd.history)?;
        }
        if self.has(Feature::Acls) {
            self.raise_acls(0, pb::Acls::Allowed)?;
        }
        Ok(cmd.cluster_epoch)
    }

    fn make_root(&mut self) -> Outcome<()> {
        let attr = Attr {
            inode: ROOT.get(),
            kind: FileKind::Directory.into(),
            mode: 0o755,
            nlink: 2,
            atime_ns: self.now,
            mtime_ns: self.now,
            ctime_ns: self.now,
            btime_ns: self.at.birth(),
            change: 1,
            ..Attr::default()
        };
        let row = InodeRow { parent: ROOT.get(), next_cookie: FIRST_COOKIE, ..InodeRow::default() };
        self.save(Inode::from_row(InodeRow { attr: Some(attr), ..row }))?;
        self.charge(Charge::InodeMade);
        Ok(())
    }

    /// Gives a master's data directory an id, or confirms the one that it has. The incarnation
    /// identifies the directory. EEXIST if the directory claims an id that belongs to another one
    /// (invariant B4).
    pub fn register_master(&mut self, cmd: &pb::RegisterMasterCmd) -> Outcome<u64> {
        refuse_if(cmd.incarnation.is_empty(), Errno::EINVAL)?;
        let known = self.db.get::<MasterIncarnations>(&cmd.incarnation.to_vec())?;
        let node = match known {
            Some(known) if cmd.node == 0 || cmd.node == known.id => known.id,
            Some(_) => return Err(Errno::EEXIST.into()),
            // Id 1 belongs to the founder, even if another master joins before the founder has
            // registered.
            None if cmd.node == 0 => self.counters.next_node.max(FOUNDER + 1),
            None if self.db.contains::<Masters>(&NodeId(cmd.node))? => {
                mark!("empty directory under a known master id refused");
                return Err(Errno::EEXIST.into());
            }
            None => cmd.node,
        };
        let incarnation = cmd.incarnation.clone();
        let address = cmd.address.clone();
        let observer = cmd.observer;
        let mut row = MasterRow { node, incarnation, address, observer, ..MasterRow::default() };
        if !cmd.key.is_empty() {
            self.bind_master(&mut row, &cmd.key)?;
        }
        self.counters.next_node = self.counters.next_node.max(node + 1);
        self.db.put::<Masters>(&NodeId(node), &row)?;
        self.db.put::<MasterIncarnations>(&cmd.incarnation.to_vec(), &IdRow { id: node })?;
        Ok(node)
    }

    /// Gives the row of a master that joins its key. The master waits for its vote, unless this key
    /// was invited or has had a vote under an earlier number. EEXIST if the number belongs to
    /// another key.
    fn bind_master(&mut self, row: &mut MasterRow, key: &bytes::Bytes) -> Outcome<()> {
        let party = self.party(key)?;
        if self.db.get::<Masters>(&NodeId(row.node))?.is_some_and(|known| known.key != *key) {
            return Err(Errno::EEXIST.into());
        }
        let earlier = self.db.get::<Masters>(&NodeId(party.node))?;
        row.waits = earlier.map_or(!party.invited, |earlier| earlier.waits);
        self.bind(pb::PartyRow { node: row.node, ..party }, &mut row.key)
    }

    /// Registers a chunkserver by its uuid and updates its address, labels and disks. A dead server
    /// becomes active again, or draining if it was draining when it died. ESTALE if the server was
    /// removed.
    pub fn register_server(&mut self, cmd: &pb::RegisterServerCmd) -> Outcome<u64> {
        refuse_if(Uuid::from_bytes(&cmd.uuid).is_none(), Errno::EINVAL)?;
        let party = (!cmd.key.is_empty()).then(|| self.party(&cmd.key)).transpose()?;
        let uuid = cmd.uuid.to_vec();
        let mut row = match self.db.get::<ServerUuids>(&uuid)? {
            Some(known) => self.db.get::<Servers>(&ServerId(known.id))?.ok_or(Errno::ESTALE)?,
            None => {
                let id = self.counters.next_server;
                self.counters.next_server += 1;
                self.db.put::<ServerUuids>(&uuid, &IdRow { id })?;
                ServerRow { id, uuid: cmd.uuid.clone(), ..ServerRow::default() }
            }
        };
        match row.state() {
            ServerState::Removed => return Err(Errno::ESTALE.into()),
            _ if row.draining => row.set_state(ServerState::Draining),
            _ => row.set_state(ServerState::Active),
        }
        if let Some(party) = party {
            self.bind(pb::PartyRow { node: row.id, ..party }, &mut row.key)?;
        }
        row.address.clone_from(&cmd.address);
        row.others.clone_from(&cmd.others);
        if self.has(Feature::Disks) {
            let is_lost = |old: &String| {
                let name = pb::label_name(old);
                !name.is_empty()
                    && cmd.labels.iter().all(|new| !pb::label_name(new).eq_ignore_ascii_case(name))
            };
            row.lost_labels.append(&mut row.labels);
            row.lost_labels.retain(is_lost);
            row.lost_labels.truncate(LOST_LABELS_MAX);
            row.machine.clone_from(&cmd.machine);
        }
        row.labels.clone_from(&cmd.labels);
        row.disks.clone_from(&cmd.disks);
        row.draining_disks.retain(|disk| cmd.disks.contains(disk));
        self.db.put::<Servers>(&ServerId(row.id), &row)?;
        Ok(row.id)
    }

    /// Begins or ends the drain of a disk. ENOENT if the server has no such disk, EBUSY if it would
    /// have no other one left.
    pub fn drain_disk(&mut self, cmd: &pb::DrainDiskCmd) -> Outcome<()> {
        let row = self.db.get::<Servers>(&ServerId(cmd.server))?;
        let mut row = row.filter(|row| row.disks.contains(&cmd.disk)).ok_or(Errno::ENOENT)?;
        row.draining_disks.retain(|disk| *disk != cmd.disk);
        if !cmd.cancel {
            row.draining_disks.push(cmd.disk.clone());
            refuse_if(row.draining_disks.len() >= row.disks.len(), Errno::EBUSY)?;
        }
        Ok(self.db.put::<Servers>(&ServerId(row.id), &row)?)
    }

    /// Declares a server active, draining or dead. Only the server's row changes, however many
    /// chunks it has: repair finds the chunks of dead servers in `ServerChunks`.
    pub fn server_state(&mut self, cmd: &pb::ServerStateCmd) -> Outcome<u64> {
        let id = ServerId(cmd.server);
        let mut row = self.db.get::<Servers>(&id)?.ok_or(Errno::ENOENT)?;
        match cmd.state() {
            ServerState::Unspecified | ServerState::Removed => return Err(Errno::EINVAL.into()),
            _ if row.state() == ServerState::Removed => return Err(Errno::ESTALE.into()),
            state => {
                match state {
                    ServerState::Draining => row.draining = true,
                    ServerState::Active => row.draining = false,
                    _ => {}
                }
                row.set_state(state);
            }
        }
        self.db.put::<Servers>(&id, &row)?;
        Ok(cmd.server)
    }

    /// One bounded step of removing a chunkserver that will never come back (invariant A2). The
    /// command is repeated until the server's row is gone.
    ///
    /// 1. While the server is only dead, it may still come back. So its replicas of chunks that are
    ///    being deleted are listed as doomed. EBUSY at the first chunk that is not being deleted
    ///    and has a replica on the server.
    /// 2. When no chunk has a replica on it, the server is marked as removed and can not register
    ///    again.
    /// 3. Then its doomed replicas are forgotten, and its row last of all. Its uuid stays known;
    ///    otherwise the server could register with its old disks as a new one.
    pub fn remove_server(&mut self, cmd: &pb::RemoveServerCmd) -> Outcome<u64> {
        let id = ServerId(cmd.server);
        let mut row = self.db.get::<Servers>(&id)?.ok_or(Errno::ENOENT)?;
        let most = self.limits.purge_extents.max(1) as usize;
        match row.state() {
            ServerState::Dead => {
                let chunks = self.chunks_on(id, most)?;
                for chunk in &chunks {
                    self.doom_on_server(*chunk, id)?;
                }
                if chunks.len() < most {
                    self.revoke(&row.key)?;
                    row.set_state(ServerState::Removed);
                    self.db.put::<Servers>(&id, &row)?;
                }
            }
            ServerState::Removed => {
                if self.forget_doomed(id, most)? < most {
                    self.db.delete::<Servers>(&id)?;
                }
            }
            _ => return Err(Errno::EAGAIN.into()),
        }
        Ok(cmd.server)
    }

    /// The first `most` chunks with a replica on the server.
    fn chunks_on(&mut self, id: ServerId, most: usize) -> Outcome<Vec<ChunkId>> {
        let from = (id, ChunkId(0));
        let to = (ServerId(id.0 + 1), ChunkId(0));
        let rows = self.db.first_rows::<ServerChunks>(&from, Some(&to), most)?;
        Ok(rows.into_iter().map(|((_, chunk), _)| chunk).collect())
    }

    /// Creates a storage class. Repeating the command changes nothing; EEXIST if the name has
    /// another layout. For the name "default" it changes the layout of class 0, which then applies
    /// to new chunks. A policy replaces the class's own.
    pub fn put_class(&mut self, cmd: &pb::PutClassCmd) -> Outcome<u64> {
        vet_layout(cmd.layout.as_ref())?;
        if cmd.name.is_empty() || cmd.name.len() > mooseng_core::limits::NAME_BYTES_MAX {
            return Err(Errno::EINVAL.into());
        }
        if let Some(after) = cmd.after.filter(|after| after.ms > 0) {
            vet_layout(after.layout.as_ref())?;
        }
        if cmd.name == DEFAULT_CLASS {
            self.put_class_row(0, DEFAULT_CLASS, cmd)?;
            return Ok(0);
        }
        if let Some(known) = self.db.get::<ClassNames>(&cmd.name.clone().into_bytes())? {
            let class = self.db.get::<Classes>(&known.id)?.ok_or(Errno::ENOENT)?;
            refuse_if(class.layout != cmd.layout, Errno::EEXIST)?;
            self.put_class_row(class.id, &cmd.name, cmd)?;
            return Ok(known.id);
        }
        let id = self.counters.next_class;
        self.counters.next_class += 1;
        self.put_class_row(id, &cmd.name, cmd)?;
        Ok(id.into())
    }

    /// Takes a class's name and policy away. Its row stays, because an inode may have got the class
    /// a moment ago.
    pub fn remove_class(&mut self, name: &str) -> Outcome<u64> {
        let key = name.as_bytes().to_vec();
        let id = self.db.get::<ClassNames>(&key)?.ok_or(Errno::ENOENT)?.id;
        let class = self.db.get::<Classes>(&id)?.filter(|_| id != 0).ok_or(Errno::EINVAL)?;
        self.db.put::<Classes>(
            &id,
            &StorageClass { name: String::new(), policy: None, after: None, tiers: None, ..class },
        )?;
        self.db.delete::<ClassNames>(&key)?;
        Ok(id)
    }

    fn put_class_row(&mut self, id: u32, name: &str, cmd: &pb::PutClassCmd) -> Outcome<()> {
        let before = self.db.get::<Classes>(&id.into())?.unwrap_or_default();
        let after = cmd.after.or(before.after).filter(|after| after.ms > 0);
        let policy = cmd.policy.clone().or(before.policy).filter(|it| *it != pb::Policy::default());
        let tiers = cmd.tiers.clone().filter(|_| self.has(Feature::Disks)).or(before.tiers);
        let tiers = tiers.filter(|it| !(it.kind.is_empty() && it.later_kind.is_empty()));
        let row =
            StorageClass { id, name: name.to_owned(), layout: cmd.layout, policy, after, tiers };
        self.db.put::<Classes>(&id.into(), &row)?;
        let key = name.to_owned().into_bytes();
        Ok(self.db.put::<ClassNames>(&key, &IdRow { id: id.into() })?)
    }
}
