//! Records which volume has published a bucket of some name, and when (invariant W8). A claim
//! outlives its bucket, because the links to the bucket's objects do. Volumes that a gateway has
//! served together are *neighbours*, and cannot claim the same name.

use crate::state::{Inode, Outcome, State, vet_name};
use crate::tables::{Dentries, PublicUrls, UrlNeighbours, Volumes};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, ConfigureOp};
use mooseng_tables::{Read, TableError};
use prost::Message;
use std::collections::BTreeSet;

/// Most claims of one volume. Beyond that, a new claim replaces the oldest one without a bucket.
const CLAIMS_MAX: usize = 10_000;

type Claim = ((InodeId, Vec<u8>), pb::IdRow);

/// Most neighbours that one operation adds.
const NEIGHBOURS_ADDED_MAX: usize = 10_000;

fn neighbours_of(read: &impl Read, root: InodeId) -> Result<Vec<u64>, TableError> {
    Ok(read.get::<UrlNeighbours>(&root)?.unwrap_or_default().roots)
}

/// All claims of a volume, and its neighbours.
pub(super) fn claims_of(read: &impl Read, root: InodeId) -> Result<pb::UrlClaims, TableError> {
    let end = (InodeId(root.get() + 1), Vec::new());
    let rows = read.range::<PublicUrls>(&(root, Vec::new()), Some(&end));
    let names = rows.map(|row| row.map(|((_, name), _)| String::from_utf8_lossy(&name).into()));
    Ok(pb::UrlClaims {
        names: names.collect::<Result<_, _>>()?,
        neighbours: neighbours_of(read, root)?,
    })
}

impl State<'_> {
    /// Makes a claim unless it exists, or releases one. ENOENT: there is no such bucket to claim,
    /// or no such claim to release. EDQUOT: the volume has too many claimed buckets. EEXIST: a
    /// neighbour has the name.
    pub(super) fn set_public_url(&mut self, op: &ConfigureOp) -> Outcome<()> {
        vet_name(op.bucket.as_bytes())?;
        let root = self.root_of_export(op.inode)?;

        let key = (root.id(), op.bucket.as_bytes().to_vec());
        let is_claimed = self.db.contains::<PublicUrls>(&key)?;
        if op.value.is_none() {
            refuse_if(!is_claimed, Errno::ENOENT)?;
            self.db.delete::<PublicUrls>(&key)?;
        } else if !is_claimed {
            refuse_if(!self.db.contains::<Dentries>(&key)?, Errno::ENOENT)?;
            for neighbour in neighbours_of(self.db, root.id())? {
                let is_taken =
                    self.db.contains::<PublicUrls>(&(InodeId(neighbour), key.1.clone()))?;
                refuse_if(guard!(NEIGHBOURS_CLAIM_ONE_NAME, is_taken), Errno::EEXIST)?;
            }
            self.make_room_for_claim(root.id())?;
            self.db.put::<PublicUrls>(&key, &pb::IdRow { id: self.index.get() })?;
        }
        Ok(())
    }

    /// A neighbour restricts only this volume, so the operation needs no right to the other one.
    pub(super) fn add_url_neighbours(&mut self, op: &ConfigureOp) -> Outcome<()> {
        let root = self.root_of_export(op.inode)?.id();
        let added = pb::UrlNeighboursRow::decode(op.value.clone().unwrap_or_default());
        let added = added.map_err(|_| Errno::EINVAL)?.roots;
        refuse_if(added.len() > NEIGHBOURS_ADDED_MAX, Errno::E2BIG)?;

        let all = BTreeSet::from_iter(neighbours_of(self.db, root)?.into_iter().chain(added));
        let mut roots = Vec::new();
        for other in all {
            if other == ROOT.get() || self.db.contains::<Volumes>(&InodeId(other))? {
                roots.push(other);
            }
        }
        Ok(self.db.put::<UrlNeighbours>(&root, &pb::UrlNeighboursRow { roots })?)
    }

    fn root_of_export(&self, inode: u64) -> Outcome<Inode> {
        let root = self.inode(inode)?;
        refuse_if(root.attr.volume != inode && root.id() != ROOT, Errno::EINVAL)?;
        refuse_if(root.attr.nlink == 0, Errno::ESTALE)?;
        Ok(root)
    }

    fn url_claims(&mut self, root: InodeId) -> Result<Vec<Claim>, TableError> {
        let end = (InodeId(root.get() + 1), Vec::new());
        self.db.first_rows::<PublicUrls>(&(root, Vec::new()), Some(&end), CLAIMS_MAX)
    }

    fn make_room_for_claim(&mut self, root: InodeId) -> Outcome<()> {
        let mut claims = self.url_claims(root)?;
        if claims.len() < CLAIMS_MAX {
            return Ok(());
        }

        claims.sort_by_key(|(_, claim)| claim.id);
        for (key, _) in claims {
            if !self.db.contains::<Dentries>(&key)? {
                return Ok(self.db.delete::<PublicUrls>(&key)?);
            }
        }
        Err(Errno::EDQUOT.into())
    }

    /// Must be called when a volume goes.
    pub(crate) fn release_public_urls(&mut self, root: InodeId) -> Result<(), TableError> {
        if self.db.contains::<UrlNeighbours>(&root)? {
            self.db.delete::<UrlNeighbours>(&root)?;
        }
        self.url_claims(root)?.iter().try_for_each(|(key, _)| self.db.delete::<PublicUrls>(key))
    }
}
