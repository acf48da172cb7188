//! File systems of a given size, for tests with full disks.

use super::{need_root, text};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A file system that is mounted on a directory, and unmounted when dropped.
pub struct Image {
    dir: PathBuf,
}

impl Image {
    /// Mounts an ext4 image of this size on `dir`, or a tmpfs where there are no loop devices.
    pub fn mount(dir: &Path, bytes: u64) -> Image {
        need_root();
        std::fs::create_dir_all(dir).unwrap();
        let place = dir.to_string_lossy().into_owned();
        let size = format!("size={bytes}");
        let file = format!("{place}.img");
        File::create(&file).unwrap().set_len(bytes).unwrap();
        let made = run("mkfs.ext4", &["-q", "-F", "-m", "0", &file])
            .and_then(|()| run("mount", &["-o", "loop", &file, &place]));
        if let Err(ext4) = made {
            let made = run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &place]);
            made.unwrap_or_else(|tmpfs| panic!("no file system can be mounted: {ext4}; {tmpfs}"));
        }
        // Every ext4 has this directory, so the daemons ignore it. `fill` writes its file there.
        std::fs::create_dir_all(dir.join("lost+found")).unwrap();
        Image { dir: dir.to_owned() }
    }

    /// Mounts a btrfs image of 1 GiB on `dir`, of which a quota allows `quota_bytes`. The free space
    /// that it reports ignores the quota.
    pub fn with_quota(dir: &Path, quota_bytes: u64) -> Result<Image, String> {
        need_root();
        std::fs::create_dir_all(dir).unwrap();
        let place = dir.to_string_lossy().into_owned();
        let file = format!("{place}.img");
        File::create(&file).unwrap().set_len(1 << 30).unwrap();
        run("mkfs.btrfs", &["-q", "-f", &file])?;
        run("mount", &["-o", "loop", &file, &place])?;

        let image = Image { dir: dir.to_owned() };
        run("btrfs", &["quota", "enable", &place])?;
        run("btrfs", &["quota", "rescan", "-w", &place])?;
        image.set_quota(quota_bytes);
        std::fs::create_dir(dir.join("lost+found")).unwrap();
        Ok(image)
    }

    /// Changes the quota of an image that [`Image::with_quota`] has mounted.
    pub fn set_quota(&self, bytes: u64) {
        run("btrfs", &["qgroup", "limit", &bytes.to_string(), self.dir.to_str().unwrap()]).unwrap();
    }

    /// Mounts a tmpfs with these options, such as `size=1m`.
    pub fn in_memory(dir: &Path, options: &str) -> Image {
        std::fs::create_dir_all(dir).unwrap();
        run("mount", &["-t", "tmpfs", "-o", options, "tmpfs", dir.to_str().unwrap()]).unwrap();
        std::fs::create_dir(dir.join("lost+found")).unwrap();
        Image { dir: dir.to_owned() }
    }

    /// Changes its options, such as `ro`.
    pub fn remount(&self, options: &str) {
        run("mount", &["-o", &format!("remount,{options}"), self.dir.to_str().unwrap()]).unwrap();
    }

    /// Unmounts it, which fails while a process has one of its files open.
    pub fn unmount(mut self) {
        run("umount", &[std::mem::take(&mut self.dir).to_str().unwrap()]).unwrap();
    }

    /// Fills the file system to the last block with a file that the daemons ignore. Another call
    /// fills the space that has become free since.
    pub fn fill(&self) {
        let mut file = File::options().append(true).create(true).open(self.filler()).unwrap();
        let piece = vec![0xa5; 1 << 20];
        let mut len = piece.len();
        while len > 0 {
            match file.write_all(&piece[..len]) {
                Ok(()) => {}
                Err(error) if mooseng_core::seam::is_full(&error) => len /= 2,
                Err(error) => panic!("{}: {error}", self.dir.display()),
            }
        }
        // Blocks are allocated when the data is written back.
        let _ = file.sync_all();
    }

    /// Removes the file that `fill` wrote.
    pub fn free(&self) {
        std::fs::remove_file(self.filler()).unwrap();
    }

    fn filler(&self) -> PathBuf {
        self.dir.join("lost+found").join("filler")
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        let place = self.dir.to_string_lossy().into_owned();
        if place.is_empty() {
            return;
        }
        if let Err(error) = run("umount", &[&place]).or_else(|_| run("umount", &["-l", &place])) {
            eprintln!("{error}");
        }
    }
}

fn run(program: &str, args: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(args).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    let err = text(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{program} {args:?}: {err}")) }
}
