//! The paths that modules had in earlier releases. The setting `[log] level` may still name them.

/// Pairs of a module's newer path and its older one. The first pair that matches counts.
type Moves = [(&'static str, &'static str)];

/// From the current paths to those of version 0.5.0.
pub(super) const SINCE_0_5_0: &Moves = &[
    ("mooseng_client::ops::changes", "mooseng_client::ops::commands::changes"),
    ("mooseng_client::ops::feed", "mooseng_client::ops::commands::feed"),
    ("mooseng_client::ops::load", "mooseng_client::ops::commands::load"),
    ("mooseng_client::ops::objects", "mooseng_client::ops::names::objects"),
    ("mooseng_client::ops::snapshots", "mooseng_client::ops::names::snapshots"),
    ("mooseng_client::ops::takeover", "mooseng_client::ops::predecessor::takeover"),
    ("mooseng_master::admin::feeds", "mooseng_master::admin::volumes::feeds"),
    ("mooseng_master::admin::invitations", "mooseng_master::admin::admission::invitations"),
];

/// From the paths of version 0.5.0 to those of 0.4.0, when the library was one crate.
pub(super) const SINCE_0_4_0: &Moves = &[
    ("mooseng_core::fill", "mooseng::placement::balance"),
    ("mooseng_core::labels", "mooseng::placement::labels"),
    ("mooseng_core", "mooseng"),
    ("mooseng_chunks", "mooseng::client::chunks"),
    ("mooseng_client::connection", "mooseng::fs::connection"),
    ("mooseng_namespace::backup", "mooseng::backup"),
    ("mooseng_admission", "mooseng::admission"),
    ("mooseng_chunkserver", "mooseng::chunkserver"),
    ("mooseng_client", "mooseng::client"),
    ("mooseng_master", "mooseng::master"),
    ("mooseng_mover", "mooseng::mover"),
    ("mooseng_namespace", "mooseng::namespace"),
    ("mooseng_objects", "mooseng::objects"),
    ("mooseng_placement", "mooseng::placement"),
    ("mooseng_raft", "mooseng::raft"),
    ("mooseng_store", "mooseng::store"),
    ("mooseng_tables", "mooseng::tables"),
    ("mooseng_trees", "mooseng::trees"),
    ("mooseng_wal", "mooseng::wal"),
    ("mooseng_wire", "mooseng::wire"),
];

/// The path that a module had before these moves.
pub(super) fn former_path(moves: &Moves, path: &str) -> String {
    let moved = moves.iter().find_map(|(newer, older)| {
        let rest = path.strip_prefix(newer)?;
        (rest.is_empty() || rest.starts_with("::")).then(|| format!("{older}{rest}"))
    });
    moved.unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_names_decide() {
        let former = |path| former_path(SINCE_0_4_0, path);
        assert_eq!(former("mooseng_chunks::encode"), "mooseng::client::chunks::encode");
        assert_eq!(former("mooseng_chunkserver"), "mooseng::chunkserver");
        assert_eq!(former("mooseng_core::seam::real"), "mooseng::seam::real");
        assert_eq!(former("mooseng_fuse::mount"), "mooseng_fuse::mount");
    }
}
