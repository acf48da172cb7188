//! The paths that modules had in version 0.4.0, when they all lay in the crate `mooseng`. Two
//! things still go by them: the targets in the setting `[log] level`, and the names by which a seed
//! shrinks sizes.

/// The path that a module has now, and the one that it had. The first entry that fits a path
/// counts.
pub const MODULES: &[(&str, &str)] = &[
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

/// The path that a module or item had in version 0.4.0; `None` if it has not changed.
pub fn former_path(path: &str) -> Option<String> {
    MODULES.iter().find_map(|(now, before)| {
        let rest = path.strip_prefix(now)?;
        (rest.is_empty() || rest.starts_with("::")).then(|| format!("{before}{rest}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_names_decide() {
        let former = |path| former_path(path).unwrap();
        assert_eq!(former("mooseng_chunks::encode"), "mooseng::client::chunks::encode");
        assert_eq!(former("mooseng_chunkserver"), "mooseng::chunkserver");
        assert_eq!(former("mooseng_core::seam::real"), "mooseng::seam::real");
        assert_eq!(former_path("mooseng_fuse::mount"), None);
    }
}
