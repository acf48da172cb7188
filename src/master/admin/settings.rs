//! Lists what administrators have set for a volume and those inside it, so that `mooseng send` can keep it
//! beside the files.

use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, setting::Kind};
use mooseng_core::posix::owners::Who;
use mooseng_core::shrunk;
use mooseng_namespace::tables::{AccessKeys, Counters, Exports, Feeds, Owners, Schedules, Volumes};
use mooseng_namespace::{Covers, account, history_of};
use mooseng_tables::{Read, TableError, View};
use prost::Message;
use std::collections::BTreeMap;

/// A page has so many settings.
const PAGE_SETTINGS: usize = 1024;

/// The first settings behind a key.
struct Page<'a> {
    after: &'a [u8],
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Page<'_> {
    /// `name` tells the setting from the volume's others of its kind.
    fn add(&mut self, volume: u64, name: &[u8], kind: Kind) {
        let tag = match kind {
            Kind::Volume(_) => 0,
            Kind::OwnerLimit(_) => 1,
            Kind::Export(_) => 2,
            Kind::AccessKey(_) => 3,
            Kind::Class(_) => 4,
            Kind::DefaultClass(_) => 5,
        };
        let root = InodeId(volume).max(ROOT).get();
        let key = [&root.to_be_bytes()[..], &[tag], name].concat();
        if key.as_slice() > self.after {
            self.rows.insert(key, pb::Setting { root, kind: Some(kind) }.encode_to_vec());
        }
        if self.rows.len() > shrunk!(PAGE_SETTINGS) {
            self.rows.pop_last();
        }
    }
}

/// The settings behind the key `after`, of the volume `top` and those inside it.
pub(super) fn page(
    view: &View,
    top: u64,
    classes: &pb::ListClassesReply,
    after: &[u8],
) -> Result<pb::SettingsPage, TableError> {
    let mut page = Page { after, rows: BTreeMap::new() };
    for class in &classes.classes {
        page.add(top, &class.id.to_be_bytes(), Kind::Class(class.clone()));
    }
    if let Some(class) = &classes.default_class {
        page.add(top, &[], Kind::DefaultClass(class.clone()));
    }

    let whole = pb::Grant { volume: top, ..Default::default() };
    add_volume(&mut page, view, top, history_of(view, top)?, true)?;
    for row in view.range::<Volumes>(&InodeId(0), None) {
        let (_, row) = row?;
        if row.volume != top && whole.covers(view, row.volume)? {
            add_volume(&mut page, view, row.volume, row.history(), false)?;
        }
    }

    let mut exports = BTreeMap::new();
    for row in view.range::<Exports>(&Vec::new(), None) {
        let (name, export) = row?;
        let volume = export.grant.unwrap_or_default().volume;
        if whole.covers(view, volume)? {
            exports.insert(export.name.clone(), volume);
            page.add(volume, &name, Kind::Export(export));
        }
    }
    for row in view.range::<AccessKeys>(&Vec::new(), None) {
        let (id, key) = row?;
        if let Some(volume) = exports.get(&key.export) {
            page.add(
                *volume,
                &id,
                Kind::AccessKey(pb::AccessKeyRow { secret: String::new(), ..key }),
            );
        }
    }

    let row =
        |(key, value): (Vec<u8>, Vec<u8>)| pb::SettingRow { key: key.into(), value: value.into() };
    Ok(pb::SettingsPage { rows: page.rows.into_iter().map(row).collect() })
}

fn add_volume(
    page: &mut Page,
    view: &View,
    volume: u64,
    history: pb::History,
    is_top: bool,
) -> Result<(), TableError> {
    let account = account(view, volume)?;
    let acls = match view.get::<Volumes>(&InodeId(volume))? {
        Some(row) => row.acls(),
        None => view.get::<Counters>(&0)?.unwrap_or_default().acls(),
    };
    let settings = pb::VolumeSettings {
        is_top,
        allows_acls: acls != pb::Acls::Unspecified,
        history: history.into(),
        schedule: view.get::<Schedules>(&volume)?,
        limit: account.limit,
        rates: account.rates,
        feed_bytes_max: view.get::<Feeds>(&volume)?.map_or(0, |feed| feed.bytes_max),
    };
    page.add(volume, &[], Kind::Volume(settings));

    let mut add_limit = |who: u64, limit: Option<pb::Amount>| {
        if let Some(pb::Amount { bytes, inodes }) = limit.filter(|it| *it != pb::Amount::ZERO) {
            let limit = pb::OwnerLimit { who, bytes: Some(bytes), inodes: Some(inodes) };
            page.add(volume, &who.to_be_bytes(), Kind::OwnerLimit(limit));
        }
    };
    add_limit(Who::ANY_USER.0, account.user_limit);
    for row in view.range::<Owners>(&(volume, 0), Some(&(volume + 1, 0))) {
        let ((_, who), owner) = row?;
        add_limit(who, owner.limit);
    }
    Ok(())
}
