//! `mooseng clone`.

use super::Report;
use super::copy::{self, Job};
use super::paths::{directory_of, is_on_mount, present, short, stat};
use super::place::Place;
use mooseng_core::seam::paths::{Stat, system};
use std::io;
use std::path::Path;

/// Makes `target` a copy of `source`. After errors it leaves what it has made.
pub fn tree(source: &Path, target: &Path) -> io::Result<Report> {
    let found = vet(source, target)?;
    // The name of a new directory may end with a slash.
    let new = if found.is_dir() { target.components().as_path() } else { target };
    let top = |path| Place::top(path).map_err(|error| named(path, error));
    let (report, has_stopped) = copy::run(vec![(top(source)?, top(new)?)], &Job::default());
    let error = if has_stopped { report.errors().next_back() } else { report.errors().next() };
    let failure = error.map(|(at, error)| {
        let at = super::paths::moved(at, target, source);
        let to = target.display();
        let rest = match has_stopped {
            _ if stat(target).is_err() => format!("{to} was not created"),
            true => format!("remove {to} before you try again"),
            false => {
                format!("{to} is complete except for {} of its entries", report.errors().count())
            }
        };
        io::Error::other(format!("cannot clone {}: {error}; {rest}", at.display()))
    });
    Ok(Report { failure, ..report })
}

fn named(path: &Path, error: io::Error) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}

/// Refuses paths between which no clone is possible. Returns the source's attributes.
fn vet(source: &Path, target: &Path) -> io::Result<Stat> {
    let found = stat(source).map_err(|error| named(source, error))?;
    let from = source.display();
    let to = target.display();
    let dir = directory_of(target);
    if present(target).is_ok_and(|it| it.is_some()) {
        return Err(io::Error::other(format!("{to} already exists; specify a new path")));
    }
    let device = short(dir)
        .and_then(|dir| system().stat_target(&dir))
        .map_err(|error| named(dir, error))?
        .dev;
    if device != found.dev || !is_on_mount(dir) {
        return Err(io::Error::other(format!(
            "{from} and {to} are not on the same MooseNG mount; use `cp -a`"
        )));
    }
    if system().is_inside(dir, &found).map_err(|error| named(dir, error))? {
        return Err(io::Error::other(format!("{to} is inside {from}; specify a path outside it")));
    }
    Ok(found)
}
