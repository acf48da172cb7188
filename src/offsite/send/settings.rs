//! Puts the settings of the volumes, and the storage classes of older rows, into a copy.

use super::run::{BATCH_INODES, Run};
use crate::rows::{self, Kind};
use crate::{Error, pb};
use bytes::Bytes;
use mooseng_core::pb::{ChangesQuery, DeltaPlace};
use mooseng_core::{mark, shrunk};
use prost::Message;

impl Run<'_, '_> {
    /// Replaces the settings by the present ones. Those that have not changed cost no new node.
    pub(super) async fn send_settings(&mut self) -> Result<(), Error> {
        let mut old = rows::scan(0, Kind::Setting, Kind::Setting);
        while let Some(row) = old.next(&self.tree).await? {
            self.tree.set(row.key, None);
        }

        let mut after = Bytes::new();
        loop {
            let page = self.sender.client.settings_after(after).await.map_err(Error::Refused)?;
            let Some(last) = page.last() else { return Ok(()) };
            after = last.key.clone();
            for row in page {
                self.tree.set(rows::key(0, Kind::Setting, &row.key), Some(row.value));
            }
        }
    }

    /// Adds the storage class to the rows that version 0.5.0 has written. No change of a file would.
    pub(super) async fn add_classes(&mut self) -> Result<(), Error> {
        let mut all = rows::scan_all();
        while !self.copy.has_classes {
            let mut wanted = Vec::new();
            while wanted.len() < shrunk!(BATCH_INODES) {
                let Some(row) = all.next(&self.tree).await? else { break };
                let inode = rows::inode_of(&row.key)?;
                let is_inode = row.key == rows::key(inode, Kind::Inode, &[]);
                if is_inode && pb::Inode::decode(row.value).is_ok_and(|it| it.class.is_none()) {
                    wanted.push(DeltaPlace { inode, ..Default::default() });
                }
            }

            let is_last = wanted.len() < shrunk!(BATCH_INODES);
            self.ask_classes(wanted).await?;
            self.save_if_due().await?;
            self.copy.has_classes = is_last;
        }
        Ok(())
    }

    async fn ask_classes(&mut self, mut wanted: Vec<DeltaPlace>) -> Result<(), Error> {
        while !wanted.is_empty() {
            mark!("class added to an old row");
            let deltas =
                self.ask(ChangesQuery { wanted: wanted.clone(), ..self.query() }).await?.deltas;
            for (place, delta) in wanted.drain(..deltas.len().min(wanted.len())).zip(deltas) {
                if let Some(row) = rows::inode(&self.tree, place.inode).await? {
                    let class = Some(delta.attr.map_or(0, |attr| attr.class));
                    self.set_inode(place.inode, &pb::Inode { class, ..row });
                }
            }
        }
        Ok(())
    }
}
