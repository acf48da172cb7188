//! Each running mount of this machine keeps a lock file that names its session. If the process
//! dies, the kernel drops the lock, and the next mount to start ends the session. Other mounts
//! would otherwise wait until the session expires.

use mooseng_client::Client;
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The lock file of a running mount. Dropping this value removes the file.
#[derive(Debug)]
struct Entry {
    path: PathBuf,
    /// Locked as long as the process lives.
    _file: File,
}

impl Entry {
    /// Makes the file for the session with this nonce.
    fn new(dir: &Path, cluster: &str, nonce: u64) -> io::Result<Entry> {
        let path = dir.join(format!("{nonce:016x}"));
        // Lock the file under a hidden name first, so that other mounts never find it unlocked and
        // end its session.
        let hidden = dir.join(format!(".{nonce:016x}"));
        let mut file = File::create_new(&hidden)?;
        file.lock()?;
        file.write_all(cluster.as_bytes())?;
        std::fs::rename(&hidden, &path)?;
        Ok(Entry { path, _file: file })
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// The directory of the lock files: in `/run` for root, otherwise in `XDG_RUNTIME_DIR`. `None` if
/// it is unavailable.
pub fn directory() -> Option<PathBuf> {
    let parent = if rustix::process::geteuid().is_root() {
        PathBuf::from("/run")
    } else {
        PathBuf::from(std::env::var_os("XDG_RUNTIME_DIR")?)
    };
    let dir = parent.join("mooseng");
    match DirBuilder::new().mode(0o700).create(&dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            tracing::debug!(dir = %dir.display(), %error, "cannot remember the session");
            None
        }
        _ => Some(dir),
    }
}

/// The file of a dead mount.
#[derive(Debug)]
struct Dead {
    /// The nonce of its session.
    nonce: u64,
    path: PathBuf,
    /// Locked, so that no other mount ends the same session.
    _file: File,
}

/// Finds the dead mounts of this cluster.
fn dead(dir: &Path, cluster: &str) -> io::Result<Vec<Dead>> {
    let mut found = Vec::new();
    for file in std::fs::read_dir(dir)? {
        let path = file?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let Ok(nonce) = u64::from_str_radix(name, 16) else { continue };
        // Another mount may have removed the file meanwhile.
        let Ok(mut file) = File::open(&path) else { continue };
        let mut named = String::new();
        if file.try_lock().is_ok() && file.read_to_string(&mut named).is_ok() && named == cluster {
            found.push(Dead { nonce, path, _file: file });
        }
    }
    Ok(found)
}

/// Ends the sessions of mounts that have died on this machine, however long the masters are away.
pub(super) async fn end(client: Arc<Client>) {
    let Some(dir) = directory() else { return };
    let found = dead(&dir, &client.cluster().to_string()).unwrap_or_default();
    for dead in found {
        // If this mount ends first, the file stays for the next one.
        if client.end_dead_session_eventually(dead.nonce).await.is_ok() {
            let _ = std::fs::remove_file(&dead.path);
            tracing::info!("closed the session of a dead mount process on this machine");
        }
    }
}

/// Keeps the file of this mount up to date until the future is dropped.
pub(super) async fn remember(client: Arc<Client>) {
    let Some(dir) = directory() else { return };
    let cluster = client.cluster().to_string();
    let mut nonce = client.session_nonce();
    loop {
        let _entry = Entry::new(&dir, &cluster, nonce).inspect_err(|error| {
            tracing::debug!(%error, "cannot remember the session");
        });
        nonce = client.next_session_nonce(nonce).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_dead_mounts_of_the_same_cluster_count() {
        let unique = format!("mooseng-predecessors-{}", std::process::id());
        let dir = std::env::temp_dir().join(unique);
        std::fs::create_dir(&dir).unwrap();
        let living = Entry::new(&dir, "one", 0xabc).unwrap();
        std::fs::write(dir.join("00000000000000de"), "one").unwrap();
        std::fs::write(dir.join("00000000000000df"), "two").unwrap();
        std::fs::write(dir.join(".00000000000000e0"), "one").unwrap();
        let found = dead(&dir, "one").unwrap();
        assert_eq!(found.iter().map(|dead| dead.nonce).collect::<Vec<u64>>(), [0xde_u64]);
        assert!(dead(&dir, "one").unwrap().is_empty(), "another mount ends its session just now");
        drop((found, living));
        assert_eq!(dead(&dir, "one").unwrap().len(), 1);
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 3);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
