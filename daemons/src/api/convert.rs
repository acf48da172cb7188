//! Asks a mount to convert all files of a tree. No table leads from a directory to everything below it, so this walks it.

use crate::fail::Fail;
use rustix::fs::XattrFlags;
use rustix::io::Errno;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Gives the files and directories from `top` on the class with this number. Follows no link, and enters no other mount.
/// Returns the number of files. After an error it goes on with the others, and then fails.
pub(super) fn tree(top: &Path, class: u32) -> Result<u64, Fail> {
    let device = top.metadata().map_err(|error| Fail::at(top, error))?.dev();
    let (mut files, mut failures, mut first) = (0, 0, None);
    let mut visit = |path: &Path| -> io::Result<Option<std::fs::ReadDir>> {
        let found = path.symlink_metadata()?;
        if found.dev() != device || !(found.is_file() || found.is_dir()) {
            return Ok(None);
        }
        // A directory comes before its entries, so that files which are created meanwhile inherit the class.
        rustix::fs::lsetxattr(
            path,
            mooseng_fuse::CONVERT,
            class.to_string().as_bytes(),
            XattrFlags::empty(),
        )?;
        files += u64::from(found.is_file());
        found.is_dir().then(|| path.read_dir()).transpose()
    };
    let (mut next, mut open) = (Some(top.to_owned()), Vec::new());
    while let Some(path) = next {
        let mut note = |error: io::Error| {
            if !matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::STALE)) {
                failures += 1;
                first.get_or_insert((path.clone(), error));
            }
        };
        open.extend(visit(&path).map_err(&mut note).ok().flatten());
        next = loop {
            match open.last_mut().map(Iterator::next) {
                None => break None,
                Some(Some(Ok(entry))) => break Some(entry.path()),
                Some(end) => {
                    end.and_then(Result::err).into_iter().for_each(&mut note);
                    open.pop();
                }
            }
        };
    }
    let Some((path, error)) = first else { return Ok(files) };
    let remedy = match Errno::from_io_error(&error) {
        Some(Errno::OPNOTSUPP) => "upgrade all masters",
        Some(Errno::PERM) => "repeat the command as their owner or as root, or upgrade the mount",
        _ => "repeat the command as a user who may write them",
    };
    let path = path.display();
    Err(Fail::new(format!(
        "{files} files are converted, but {failures} paths are not, first {path}: {error}; {remedy}"
    )))
}
