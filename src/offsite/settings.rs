//! Reads the volumes, storage classes, quotas and schedules that a copy has beside its files.

use crate::renumbering::Renumbering;
use crate::rows::{self, Kind};
use crate::tree::Tree;
use crate::{Archive, Error, pb};
use mooseng_core::pb::{Setting, setting};
use prost::Message;

/// The settings of a copy of the volume with the root `top`. Each `root` is a number as in
/// [`Entry::id`](crate::Entry::id). A copy that version 0.5.0 has made has none.
pub async fn read(archive: &Archive, top: u64, copy: &pb::Copy) -> Result<Vec<Setting>, Error> {
    let tree = Tree::new(archive.packs.clone(), copy.root);
    let mut rows = rows::scan(0, Kind::Setting, Kind::Setting);
    let mut settings = Vec::new();
    while let Some(row) = rows.next(&tree).await? {
        settings.push(Setting::decode(row.value).map_err(|_| rows::malformed())?);
    }

    let is_top = |it: &&Setting| matches!(&it.kind, Some(setting::Kind::Volume(own)) if own.is_top);
    let source_top = settings.iter().find(is_top).map_or(top, |setting| setting.root);
    let renumbering = Renumbering { top, source_top };
    settings.iter_mut().for_each(|setting| setting.root = renumbering.of(setting.root));
    Ok(settings)
}
