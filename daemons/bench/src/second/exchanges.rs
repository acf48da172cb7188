//! Counts the looks on one mount that miss what the other mount has just changed.
//!
//! In each exchange the second mount has seen the old state, so that its caches hold that. Then the
//! first mount changes the state, and the second one looks as soon as that call has returned.

use super::{Pair, found};
use crate::report::Results;
use crate::{at, metric};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::time::Instant;

/// Makes the exchange with this number. Returns whether the look has shown the change.
type Exchange<'a> = Box<dyn Fn(usize) -> io::Result<bool> + 'a>;
/// Prepares an empty directory for the exchanges of one kind.
type Kind = fn(&Pair) -> io::Result<Exchange<'_>>;

const KINDS: [(&str, Kind); 7] = [
    ("create, then stat", create_stat),
    ("create, then open", create_open),
    ("rename, then readdir", rename_readdir),
    ("chmod, then stat", chmod_stat),
    ("unlink, then stat", unlink_stat),
    ("symlink, then readlink", symlink_readlink),
    ("write + fsync, then read", write_read),
];

pub(crate) fn run(pair: &Pair, results: &mut Results<'_>) -> io::Result<()> {
    for (number, (name, kind)) in KINDS.into_iter().enumerate() {
        let pair = pair.inner(&format!("kind{number}"))?;
        let exchange = kind(&pair)?;
        let begin = Instant::now();
        let mut stale = 0;
        let looks = pair.repeat(pair.sizes.exchanges, |number| {
            stale += usize::from(!exchange(number).map_err(at(&pair.here))?);
            Ok(())
        })?;
        results.add(metric(name, "1/s"), looks as f64 / begin.elapsed().as_secs_f64());
        results.count(metric(name, "stale"), stale, looks);
    }
    Ok(())
}

fn create_stat(pair: &Pair) -> io::Result<Exchange<'_>> {
    Ok(Box::new(|number| {
        let name = number.to_string();
        let look = || found(fs::metadata(pair.there.join(&name)));
        look()?;
        File::create_new(pair.here.join(&name))?;
        Ok(look()?.is_some())
    }))
}

fn create_open(pair: &Pair) -> io::Result<Exchange<'_>> {
    Ok(Box::new(|number| {
        let name = number.to_string();
        let look = || found(fs::read(pair.there.join(&name)));
        look()?;
        fs::write(pair.here.join(&name), &name)?;
        Ok(look()?.is_some_and(|content| content == name.as_bytes()))
    }))
}

fn rename_readdir(pair: &Pair) -> io::Result<Exchange<'_>> {
    let look = || -> io::Result<Vec<_>> {
        fs::read_dir(&pair.there)?.map(|entry| Ok(entry?.file_name())).collect()
    };
    pair.put("0", b"")?;
    look()?;
    Ok(Box::new(move |number| {
        let [old, new] = [number, number + 1].map(|number| number.to_string());
        fs::rename(pair.here.join(old), pair.here.join(&new))?;
        Ok(look()? == [new.as_str()])
    }))
}

fn chmod_stat(pair: &Pair) -> io::Result<Exchange<'_>> {
    pair.put("file", b"")?;
    Ok(Box::new(|number| {
        // A mode returns only after 256 exchanges, so an old one rarely passes for the new one.
        let mode = 0o400 | (number % 0o400) as u32;
        fs::set_permissions(pair.here.join("file"), Permissions::from_mode(mode))?;
        Ok(fs::metadata(pair.there.join("file"))?.permissions().mode() & 0o777 == mode)
    }))
}

fn unlink_stat(pair: &Pair) -> io::Result<Exchange<'_>> {
    Ok(Box::new(|number| {
        let name = number.to_string();
        let look = || found(fs::metadata(pair.there.join(&name)));
        File::create_new(pair.here.join(&name))?;
        let was_seen = look()?.is_some();
        fs::remove_file(pair.here.join(&name))?;
        Ok(look()?.is_none() && was_seen)
    }))
}

/// Replaces a link as `ln -sf` does.
fn symlink_readlink(pair: &Pair) -> io::Result<Exchange<'_>> {
    let look = || found(fs::read_link(pair.there.join("link")));
    symlink("first", pair.here.join("link"))?;
    look()?;
    Ok(Box::new(move |number| {
        let target = number.to_string();
        let new = pair.here.join("new");
        symlink(&target, &new)?;
        fs::rename(new, pair.here.join("link"))?;
        Ok(look()?.is_some_and(|seen| seen.as_os_str() == target.as_str()))
    }))
}

/// Both mounts keep the file open.
fn write_read(pair: &Pair) -> io::Result<Exchange<'_>> {
    pair.put("file", &u64::MAX.to_le_bytes())?;
    let writer = File::options().write(true).open(pair.here.join("file"))?;
    let reader = File::open(pair.there.join("file"))?;
    let look = move || {
        let mut seen = [0xff; 8];
        reader.read_at(&mut seen, 0).map(|_| u64::from_le_bytes(seen))
    };
    look()?;
    Ok(Box::new(move |number| {
        writer.write_all_at(&(number as u64).to_le_bytes(), 0)?;
        writer.sync_all()?;
        Ok(look()? == number as u64)
    }))
}
