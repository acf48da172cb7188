//! Records which volume has published a bucket of some name, and when (invariant W8). A claim
//! outlives its bucket, because the links to the bucket's objects do.

use crate::state::{Outcome, State, vet_name};
use crate::tables::{Dentries, PublicUrls};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, ConfigureOp};
use mooseng_tables::{Read, TableError};

/// Most claims of one volume. Beyond that, a new claim replaces the oldest one without a bucket.
const CLAIMS_MAX: usize = 10_000;

type Claim = ((InodeId, Vec<u8>), pb::IdRow);

impl State<'_> {
    /// Makes a claim unless it exists, or releases one. ENOENT: there is no such bucket to claim,
    /// or no such claim to release. EDQUOT: the volume has too many claimed buckets.
    pub(super) fn set_public_url(&mut self, op: &ConfigureOp) -> Outcome<()> {
        vet_name(op.bucket.as_bytes())?;
        let root = self.inode(op.inode)?;
        refuse_if(root.attr.volume != op.inode && root.id() != ROOT, Errno::EINVAL)?;

        let key = (root.id(), op.bucket.as_bytes().to_vec());
        let is_claimed = self.db.contains::<PublicUrls>(&key)?;
        if op.value.is_none() {
            refuse_if(!is_claimed, Errno::ENOENT)?;
            self.db.delete::<PublicUrls>(&key)?;
        } else if !is_claimed {
            refuse_if(!self.db.contains::<Dentries>(&key)?, Errno::ENOENT)?;
            self.make_room_for_claim(root.id())?;
            self.db.put::<PublicUrls>(&key, &pb::IdRow { id: self.index.get() })?;
        }
        Ok(())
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
        self.url_claims(root)?.iter().try_for_each(|(key, _)| self.db.delete::<PublicUrls>(key))
    }
}
