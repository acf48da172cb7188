//! Runs the operations of the model through `mooseng::fs`, by paths.

use crate::cluster::{Cluster, holding, seeds};
use crate::local_directory::comparable;
use mooseng::fs::{Caller, ConnectOptions, File, FileType, Filesystem, Metadata, OpenOptions};
use mooseng_core::erasure::Layout;
use mooseng_core::errno::Errno;
use mooseng_core::limits::RULES;
use mooseng_proptests::{FsOp, FsOut, Ino, Kind, ModelFs, OpGen, SplitMix, Stat, Weights};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::Permissions;
use std::io::{self, SeekFrom};
use std::os::unix::{ffi::OsStrExt, fs::PermissionsExt};
use std::path::PathBuf;
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};

struct Program {
    fs: Filesystem,
    /// A path of each inode that has a name.
    paths: BTreeMap<Ino, PathBuf>,
    /// The model's numbers of inodes by those of the cluster.
    inos: BTreeMap<u64, Ino>,
    files: BTreeMap<u64, File>,
}

fn paths(model: &ModelFs) -> BTreeMap<Ino, PathBuf> {
    let mut all = BTreeMap::new();
    let mut left = vec![(1, PathBuf::from("/"))];
    while let Some((ino, path)) = left.pop() {
        let entries = model.nodes()[&ino].entries.iter();
        left.extend(entries.map(|(name, ino)| (*ino, path.join(OsStr::from_bytes(name)))));
        all.insert(ino, path);
    }
    all
}

impl Program {
    /// Whether the library has a call for the operation.
    fn can(&self, model: &ModelFs, op: &FsOp) -> bool {
        let named = |ino| self.paths.contains_key(ino);
        let plain = |ino| named(ino) && model.nodes()[ino].kind != Kind::Symlink;
        let entry = |dir, name: &[u8]| plain(dir) && !name.is_empty() && !name.contains(&b'/');
        match op {
            FsOp::Create { parent, name, kind, .. } => {
                entry(parent, name)
                    && matches!(kind, Kind::Regular | Kind::Directory | Kind::Symlink)
            }
            FsOp::Lookup { parent, name }
            | FsOp::Unlink { parent, name }
            | FsOp::Rmdir { parent, name } => entry(parent, name),
            FsOp::Link { ino, parent, name } => named(ino) && entry(parent, name),
            FsOp::Rename { parent, name, new_parent, new_name, flags } => {
                entry(parent, name) && entry(new_parent, new_name) && *flags == 0
            }
            FsOp::Getattr { ino } | FsOp::Readlink { ino } => named(ino),
            FsOp::Chmod { ino, .. }
            | FsOp::Chown { ino, .. }
            | FsOp::Truncate { ino, .. }
            | FsOp::Open { ino, .. }
            | FsOp::Readdir { ino }
            | FsOp::Setxattr { ino, flags: 0, .. }
            | FsOp::Getxattr { ino, .. }
            | FsOp::Listxattr { ino }
            | FsOp::Removexattr { ino, .. } => plain(ino),
            FsOp::Close { handle }
            | FsOp::Read { handle, .. }
            | FsOp::Write { handle, .. }
            | FsOp::Fsync { handle } => self.files.contains_key(handle),
            FsOp::Setxattr { .. } | FsOp::Utimens { .. } => false,
        }
    }

    fn at(&self, dir: &Ino, name: &[u8]) -> PathBuf {
        self.paths[dir].join(OsStr::from_bytes(name))
    }

    fn stat(&self, found: &Metadata) -> Stat {
        let kind = match found.file_type() {
            FileType::Symlink => Kind::Symlink,
            _ if found.is_dir() => Kind::Directory,
            _ => Kind::Regular,
        };
        let ino = self.inos[&found.ino()];
        let mode = found.permissions().mode() & 0o7777;
        let nlink = found.nlink() as u32;
        let uid = found.uid();
        let gid = found.gid();
        let size = found.len();
        Stat { ino, kind, mode, nlink, uid, gid, size, atime: 0, mtime: 0, ctime: 0 }
    }

    async fn run(&mut self, op: &FsOp) -> io::Result<FsOut> {
        let fs = &self.fs;
        let writing = OpenOptions::new().write(true);
        let ino = match op {
            FsOp::Lookup { parent, name } => {
                return Ok(FsOut::Stat(
                    self.stat(&fs.symlink_metadata(self.at(parent, name)).await?),
                ));
            }
            FsOp::Create { parent, name, ino, kind, mode, gid, target, .. } => {
                let path = self.at(parent, name);
                let fs = fs.as_caller(Caller::new(0, *gid).umask(!mode & 0o777));
                match kind {
                    Kind::Directory => fs.create_dir(&path).await?,
                    Kind::Symlink => fs.symlink(OsStr::from_bytes(target), &path).await?,
                    _ => drop(fs.open_with(&path, writing.create_new(true).mode(*mode)).await?),
                }
                self.inos.insert(fs.symlink_metadata(&path).await?.ino(), *ino);
                self.paths.insert(*ino, path);
                ino
            }
            FsOp::Getattr { ino } => ino,
            FsOp::Link { ino, parent, name } => {
                fs.hard_link(&self.paths[ino], self.at(parent, name)).await.map(|()| ino)?
            }
            FsOp::Chmod { ino, mode } => fs
                .set_permissions(&self.paths[ino], Permissions::from_mode(*mode))
                .await
                .map(|()| ino)?,
            FsOp::Chown { ino, uid, gid } => {
                fs.chown(&self.paths[ino], *uid, *gid).await.map(|()| ino)?
            }
            FsOp::Truncate { ino, size } => {
                fs.open_with(&self.paths[ino], writing).await?.set_len(*size).await.map(|()| ino)?
            }
            other => return self.run_other(other).await,
        };
        Ok(FsOut::Stat(self.stat(&fs.symlink_metadata(&self.paths[ino]).await?)))
    }

    async fn file_at(&mut self, handle: &u64, off: u64) -> io::Result<&mut File> {
        let file = self.files.get_mut(handle).expect("an open file");
        file.seek(SeekFrom::Start(off)).await.map(|_| file)
    }

    async fn run_other(&mut self, op: &FsOp) -> io::Result<FsOut> {
        let fs = &self.fs;
        let paths = &self.paths;
        let text = OsStr::from_bytes;
        match op {
            FsOp::Unlink { parent, name } => fs.remove_file(self.at(parent, name)).await?,
            FsOp::Rmdir { parent, name } => fs.remove_dir(self.at(parent, name)).await?,
            FsOp::Rename { parent, name, new_parent, new_name, .. } => {
                fs.rename(self.at(parent, name), self.at(new_parent, new_name)).await?
            }
            FsOp::Open { ino, handle, .. } => {
                let both = OpenOptions::new().read(true).write(true);
                self.files.insert(*handle, fs.open_with(&paths[ino], both).await?);
            }
            FsOp::Close { handle } => drop(self.files.remove(handle)),
            FsOp::Write { handle, off, data } if handle % 2 == 1 => {
                self.files[handle].write_at(data, *off).await?;
            }
            FsOp::Write { handle, off, data } => {
                let file = self.file_at(handle, *off).await?;
                file.write_all(data).await?;
                file.flush().await?;
            }
            FsOp::Fsync { handle } => self.file_at(handle, 0).await?.sync_all().await?,
            FsOp::Setxattr { ino, name, value, .. } => {
                fs.set_xattr(&paths[ino], text(name), value).await?
            }
            FsOp::Removexattr { ino, name } => fs.remove_xattr(&paths[ino], text(name)).await?,
            FsOp::Getxattr { ino, name } => {
                return fs.xattr(&paths[ino], text(name)).await.map(FsOut::Data);
            }
            FsOp::Readlink { ino } => {
                return Ok(FsOut::Data(
                    fs.read_link(&paths[ino]).await?.as_os_str().as_bytes().to_vec(),
                ));
            }
            FsOp::Read { handle, off, len } if len % 2 == 1 => {
                let mut all = vec![0; *len as usize];
                let count = self.files[handle].read_at(&mut all, *off).await?;
                all.truncate(count);
                return Ok(FsOut::Data(all));
            }
            FsOp::Read { handle, off, len } => {
                let mut all = Vec::new();
                self.file_at(handle, *off).await?.take(*len).read_to_end(&mut all).await?;
                return Ok(FsOut::Data(all));
            }
            FsOp::Listxattr { ino } => {
                let mut names = fs.xattr_names(&paths[ino]).await?;
                names.sort();
                return Ok(FsOut::Names(names.iter().map(|it| it.as_bytes().to_vec()).collect()));
            }
            FsOp::Readdir { ino } => {
                let mut dir = fs.read_dir(&paths[ino]).await?;
                let mut all = Vec::new();
                while let Some(entry) = dir.next_entry().await? {
                    let Stat { ino, kind, .. } = self.stat(&entry.metadata()?);
                    all.push((entry.file_name().as_bytes().to_vec(), ino, kind));
                }
                all.sort();
                return Ok(FsOut::Entries(all));
            }
            other => panic!("{other:?}"),
        }
        Ok(FsOut::Unit)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_library_agrees_with_the_model() {
    for seed in seeds(0, 4) {
        let options = ConnectOptions::new().cache_bytes(0).cached_inodes(0).leases(false);
        let limits = if seed % 2 == 0 { holding() } else { options.limits(holding()) };
        let cluster =
            Cluster::start("library", Layout::new(1, 0).expect("a layout"), 1, limits).await;
        let fs = Filesystem::over(cluster.client().await, Caller::new(0, 0));
        let mut program = Program { fs, paths: [].into(), inos: [(1, 1)].into(), files: [].into() };
        let mut draw = SplitMix(seed);
        let mut model = ModelFs::new(0);
        let mut generator =
            OpGen { weights: Weights::swarm(&mut draw), clients: 1, ..OpGen::default() };
        model.rules = RULES;
        model.frugal = true;
        for step in 0..800 {
            let mut op = generator.next(&model, &mut draw);
            // The model checks no permissions, so root makes all inodes. A directory gets its mode
            // from the umask.
            if let FsOp::Create { uid, mode, kind, .. } = &mut op {
                *uid = 0;
                *mode = if *kind == Kind::Directory { *mode & 0o777 } else { *mode };
            }
            program.paths = paths(&model);
            if comparable(&model, &op) && program.can(&model, &op) {
                let found = program
                    .run(&op)
                    .await
                    .map_err(|error| Errno::new(error.raw_os_error().expect("an errno")));
                assert_eq!(
                    found,
                    model.apply(&op).map(FsOut::timeless),
                    "seed {seed} step {step}: {op:?}"
                );
            }
        }
        program.files.clear();
        program.fs.close().await.expect("all is durable");
        let other = Filesystem::over(cluster.client().await, Caller::new(0, 0));
        for (ino, path) in
            paths(&model).into_iter().filter(|(ino, _)| model.nodes()[ino].kind == Kind::Regular)
        {
            assert_eq!(
                other.read(&path).await.expect("a file"),
                model.nodes()[&ino].data,
                "seed {seed}: {path:?}"
            );
        }
        other.close().await.expect("nothing to write");
        cluster.stop().await;
    }
}
