//! O26: compares both sides before and after each pass, by what the manual promises.

use super::users::{File, Tree};
use super::{Pass, SOURCE};
use mooseng_import::{Counts, Manner};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::stats;
use std::collections::BTreeSet;
use std::io;

pub const EQUAL: &str = "passes that left both sides equal";
pub const MOVED: &str = "files moved by an import";
pub const CONFLICTS: &str = "conflicts of an import";

#[derive(Default)]
pub struct Judge {
    source: Tree,
    target: Tree,
    /// Each content that a user has written, with its mtime.
    versions: BTreeSet<((usize, u32), i64)>,
    /// The inodes of the target that users have written.
    written: BTreeSet<u64>,
    /// Those whose rights they have changed.
    granted: BTreeSet<u64>,
    /// Those that are the only copy of a moved file.
    moved: BTreeSet<u64>,
    /// The record does not know the files that the target had when it was lost.
    has_lost_record: bool,
    /// A killed pass may have been about to change the rights of these inodes.
    unsettled: BTreeSet<u64>,
    /// A pass is on record. Files from before it may be older copies of another tool.
    has_begun: bool,
    has_moved: bool,
    has_users: bool,
}

fn wrong(pass: &Pass, why: String) -> ! {
    violation(Oracle::Imports, format!("{why}, after {pass:?}"))
}

fn version(file: &File) -> ((usize, u32), i64) {
    (file.state.content, file.state.mtime_ns)
}

impl Judge {
    /// Must be called before a pass, and after each change of the source during one.
    pub fn source_is(&mut self, source: Tree) {
        self.versions.extend(source.values().map(version));
        self.source = source;
    }

    /// Must be called after each change that a user has made in the target.
    pub fn target_has_changed(&mut self, target: Tree) {
        for new in target.values().filter(|_| self.has_begun) {
            match self.target.values().find(|old| old.ino == new.ino) {
                Some(old) if old == new => {}
                Some(old) if version(old) == version(new) => _ = self.granted.insert(new.ino),
                _ => _ = self.written.insert(new.ino),
            }
        }
        self.versions.extend(target.values().map(version));
        self.has_users = true;
        self.target = target;
    }

    /// Judges a pass. It has no outcome if it was killed.
    pub fn after(
        &mut self,
        pass: &Pass,
        outcome: Option<io::Result<Counts>>,
        source: Tree,
        target: Tree,
    ) {
        self.has_moved |= pass.options.manner == Manner::Move;
        if pass.source != SOURCE {
            if target != self.target
                && target.len() * 2 < self.target.len()
                && self.target.len() > 1
            {
                wrong(pass, format!("an unmounted source has left only {target:?}"));
            }
            // The pass has had a record of its own.
            self.has_users = true;
            self.target = target;
            return;
        }
        self.has_lost_record |= pass.has_new_state || outcome.is_none() && pass.loses_power;
        self.has_begun |= pass.options.manner != Manner::Verify
            && (matches!(outcome, Some(Ok(_))) || target != self.target);
        self.check_target(pass, &target);
        self.check_source(pass, &source, &target);
        match outcome {
            Some(outcome) if !pass.is_disturbed => self.check_verdict(pass, outcome, &target),
            Some(_) => {}
            None => self.unsettled.extend(self.target.values().map(|it| it.ino)),
        }
        // Rights that equal the source's are no longer a user's own.
        for (path, file) in &target {
            if pass.options.force || self.source.get(path).is_some_and(|it| it.state == file.state)
            {
                self.granted.remove(&file.ino);
            }
        }
        self.source = source;
        self.target = target;
    }

    /// Each name has a whole version. The users' work and the moved files stay.
    fn check_target(&self, pass: &Pass, target: &Tree) {
        if let Some(torn) = target.iter().find(|it| !self.versions.contains(&version(it.1))) {
            wrong(pass, format!("the source never had {torn:?}"));
        }
        if pass.options.manner == Manner::Verify && *target != self.target {
            wrong(pass, format!("the target has changed from {:?} to {target:?}", self.target));
        }
        for (path, old) in &self.target {
            let new = target.get(path);
            let is_users = self.written.contains(&old.ino)
                || self.granted.contains(&old.ino) && !self.unsettled.contains(&old.ino);
            let must_stay = is_users && !pass.options.force && !self.has_lost_record;
            if must_stay && new.map(|it| &it.state) != Some(&old.state) {
                wrong(pass, format!("a user's {path} has changed from {old:?} to {new:?}"));
            }
            if self.moved.contains(&old.ino) && new.map(version) != Some(version(old)) {
                wrong(pass, format!("the moved {path} has changed from {old:?} to {new:?}"));
            }
        }
    }

    /// A file leaves the source only by a move, and then the target has it.
    fn check_source(&mut self, pass: &Pass, source: &Tree, target: &Tree) {
        for (path, old) in self.source.iter().filter(|it| source.get(it.0) != Some(it.1)) {
            match target.get(path) {
                Some(copy) if pass.options.manner == Manner::Move && copy.state == old.state => {
                    stats::count(MOVED);
                    self.moved.insert(copy.ino);
                }
                copy => wrong(
                    pass,
                    format!("the source has lost {path}, {old:?}, and the target has {copy:?}"),
                ),
            }
        }
    }

    /// Exit code 0 means that the target has all files, and any other has a cause.
    fn check_verdict(&self, pass: &Pass, outcome: io::Result<Counts>, target: &Tree) {
        let manner = pass.options.manner;
        stats::add(CONFLICTS, outcome.as_ref().map_or(0, |it| it.conflicts));
        let is_clean =
            |it: &Counts| it.failed + it.changed + it.conflicts == 0 && it.stopped.is_none();
        if !outcome.as_ref().is_ok_and(is_clean) {
            let may_conflict = (self.has_users || self.has_lost_record) && !pass.options.force;
            if manner == Manner::Delete
                && !(may_conflict || self.has_moved || self.source.is_empty())
            {
                wrong(pass, format!("nothing explains {outcome:?}"));
            }
            return;
        }
        let compares_all = pass.options.exact || matches!(manner, Manner::Verify | Manner::Move);
        for (path, file) in &self.source {
            // Other passes see of a user's work on a recorded copy only what stat(2) shows.
            let shown = |it: &File| (it.state.content.0, it.state.mtime_ns, it.state.mode);
            let is_equal = |copy: &File| {
                copy.state == file.state
                    || self.has_users && !compares_all && shown(copy) == shown(file)
            };
            if !target.get(path).is_some_and(is_equal) {
                wrong(pass, format!("{path} is {file:?}, and its copy {:?}", target.get(path)));
            }
        }
        if (pass.options.exact || matches!(manner, Manner::Delete | Manner::Verify))
            && !self.has_moved
        {
            if let Some(more) = target.keys().find(|path| !self.source.contains_key(*path)) {
                wrong(pass, format!("only the target has {more}"));
            }
            stats::count(EQUAL);
        }
    }
}
