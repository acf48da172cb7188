//! A directory whose files have no names, so that nothing of them stays after the process, however it ends.

use mooseng_core::seam::{Disk, DiskFile, DiskLock, Mutex, OpenMode, Space};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// Keeps the names in memory. Each file is removed from the real directory before it gets any byte.
pub struct UnnamedFiles {
    real: Arc<dyn Disk>,
    files: Mutex<BTreeMap<String, Arc<dyn DiskFile>>>,
}

impl UnnamedFiles {
    pub fn within(real: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(UnnamedFiles { real, files: Mutex::default() })
    }
}

impl Disk for UnnamedFiles {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = self.files.lock();
        match files.get(path) {
            Some(_) if matches!(mode, OpenMode::CreateNew) => {
                Err(io::ErrorKind::AlreadyExists.into())
            }
            Some(file) => Ok(file.clone()),
            None => {
                let file = self.real.open(path, mode)?;
                self.real.remove(path)?;
                files.insert(path.to_owned(), file.clone());
                Ok(file)
            }
        }
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        Ok(self.files.lock().contains_key(path))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let files = self.files.lock();
        let parts = files.keys().map(|path| path.rsplit_once('/').unwrap_or(("", path)));
        Ok(parts.filter(|(parent, _)| *parent == dir).map(|(_, name)| name.to_owned()).collect())
    }

    fn create_dir(&self, dir: &str) -> io::Result<()> {
        self.real.create_dir(dir)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.files.lock().remove(path).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files.lock();
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn space(&self) -> io::Result<Space> {
        self.real.space()
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn DiskLock>> {
        self.real.lock(path)
    }

    fn describe(&self) -> String {
        self.real.describe()
    }
}
