//! What POSIX demands of calls in one directory. `None` stands for a refusal. Which errno that has is
//! not checked here: the property tests compare it with Linux.

use crate::everything::XATTR;
use mooseng_sim_world::oracles::truth::ACLS;
use std::collections::BTreeMap;
use std::ffi::OsString;

pub const READ: u32 = 4;
pub const WRITE: u32 = 2;
const SEARCH: u32 = 1;
const STICKY: u32 = 0o1000;

#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    File(Vec<u8>),
    Dir(BTreeMap<String, usize>),
    /// The target is a name in the link's own directory.
    Link(&'static str),
}

#[derive(Clone, Debug)]
pub struct Node {
    pub body: Body,
    pub mode: u32,
    /// Each user has a group of its own, with the same number.
    pub owner: u32,
    pub xattr: Option<Vec<u8>>,
    /// It has an access ACL, which gives the users of the calls no other rights than its mode.
    pub has_acl: bool,
    /// Seconds, from a call that has set the time until the content changes.
    pub mtime: Option<u64>,
}

/// A name in a directory, and the node that has it.
struct Place {
    dir: usize,
    name: String,
    node: Option<usize>,
}

/// All nodes that there ever were. The first one is the directory itself.
#[derive(Clone)]
pub struct Expected {
    pub nodes: Vec<Node>,
    /// The user of the present call.
    pub user: u32,
    /// Each directory has a default ACL that withholds no permission.
    pub has_default_acls: bool,
}

pub fn need(holds: bool) -> Option<()> {
    holds.then_some(())
}

impl Expected {
    pub fn new() -> Expected {
        let body = Body::Dir(BTreeMap::new());
        Expected {
            nodes: vec![Node {
                body,
                mode: 0o777,
                owner: 0,
                xattr: None,
                has_acl: false,
                mtime: None,
            }],
            user: 0,
            has_default_acls: false,
        }
    }

    pub fn owns(&self, node: usize) -> bool {
        [0, self.nodes[node].owner].contains(&self.user)
    }

    pub fn may(&self, node: usize, wanted: u32) -> Option<usize> {
        let bits = self.nodes[node].mode >> if self.owns(node) { 6 } else { 0 };
        (self.user == 0 || bits & wanted == wanted).then_some(node)
    }

    pub fn entries(&self, dir: usize) -> Option<&BTreeMap<String, usize>> {
        if let Body::Dir(entries) = &self.nodes[dir].body { Some(entries) } else { None }
    }

    pub fn bytes(&self, node: usize) -> Option<&[u8]> {
        if let Body::File(bytes) = &self.nodes[node].body { Some(bytes) } else { None }
    }

    /// The bytes of a file, for a change.
    pub fn change(&mut self, node: usize) -> &mut Vec<u8> {
        self.nodes[node].mtime = None;
        let Body::File(bytes) = &mut self.nodes[node].body else { panic!("only files are opened") };
        bytes
    }

    /// Each path below a directory with its node, in the order of the names.
    pub fn paths(&self, dir: usize) -> Vec<(String, usize)> {
        let mut all = Vec::new();
        for (name, node) in self.entries(dir).into_iter().flatten() {
            all.push((format!("/{name}"), *node));
            all.extend(
                self.paths(*node).into_iter().map(|(path, it)| (format!("/{name}{path}"), it)),
            );
        }
        all
    }

    fn place(&self, path: &str, follows: bool) -> Option<Place> {
        let (dir, mut name) = match path.rsplit_once('/') {
            Some((above, name)) => (self.find(above, true)?, name),
            None => (0, path),
        };
        let entries = self.entries(self.may(dir, SEARCH)?)?;
        // More links than names make a loop.
        for _ in 0..=entries.len() {
            let node = entries.get(name).copied();
            match node.map(|it| &self.nodes[it].body) {
                Some(Body::Link(target)) if follows => name = target,
                _ => return Some(Place { dir, name: name.to_owned(), node }),
            }
        }
        None
    }

    pub fn find(&self, path: &str, follows: bool) -> Option<usize> {
        self.place(path, follows)?.node
    }

    pub fn exists(&self, path: &str) -> Option<bool> {
        match path.rsplit_once('/') {
            Some((above, _)) if !self.exists(above)? => Some(false),
            _ => Some(self.place(path, true)?.node.is_some()),
        }
    }

    /// The node of a path, for a change that only its owner may make.
    pub fn own(&mut self, path: &str) -> Option<&mut Node> {
        let node = self.find(path, true).filter(|it| self.owns(*it))?;
        Some(&mut self.nodes[node])
    }

    /// The extended attribute of a path, for a change.
    pub fn xattr(&mut self, path: &str) -> Option<&mut Option<Vec<u8>>> {
        let node = self.may(self.find(path, true)?, WRITE)?;
        need(
            self.owns(node) || self.entries(node).is_none() || self.nodes[node].mode & STICKY == 0,
        )?;
        Some(&mut self.nodes[node].xattr)
    }

    /// The sorted names of a node's extended attributes.
    pub fn xattr_names(&self, node: usize) -> Vec<OsString> {
        let has_default = self.has_default_acls && self.entries(node).is_some();
        let Node { has_acl, xattr, .. } = &self.nodes[node];
        let all = [(*has_acl, ACLS[0]), (has_default, ACLS[1]), (xattr.is_some(), XATTR)];
        all.into_iter().filter(|(has, _)| *has).map(|(_, name)| name.into()).collect()
    }

    fn may_set(&self, place: &Place) -> Option<()> {
        let is_guarded = self.nodes[place.dir].mode & STICKY != 0 && !self.owns(place.dir);
        self.may(place.dir, WRITE)?;
        need(!is_guarded || place.node.is_none_or(|it| self.owns(it)))
    }

    fn set(&mut self, place: Place, node: Option<usize>) -> Option<()> {
        self.may_set(&place)?;
        self.nodes[place.dir].mtime = None;
        let Body::Dir(entries) = &mut self.nodes[place.dir].body else { return None };
        entries.remove(&place.name);
        entries.extend(node.map(|node| (place.name, node)));
        Some(())
    }

    pub fn make(&mut self, path: &str, follows: bool, body: Body, mode: u32) -> Option<usize> {
        let node = self.nodes.len();
        self.set(self.place(path, follows).filter(|it| it.node.is_none())?, Some(node))?;
        let has_acl = self.has_default_acls && !matches!(body, Body::Link(_));
        self.nodes.push(Node { body, mode, owner: self.user, xattr: None, has_acl, mtime: None });
        Some(node)
    }

    pub fn mkdir(&mut self, path: &str) -> Option<()> {
        self.make(path, false, Body::Dir(BTreeMap::new()), 0o777).map(drop)
    }

    pub fn mkdir_all(&mut self, path: &str) -> Option<()> {
        if let Some((above, _)) = path.rsplit_once('/') {
            self.mkdir_all(above)?;
        }
        self.mkdir(path).or_else(|| self.entries(self.find(path, true)?).map(drop))
    }

    /// With a `mode` it makes a missing file.
    pub fn open(&mut self, path: &str, wanted: u32, mode: Option<u32>) -> Option<usize> {
        match self.find(path, true) {
            Some(node) => self.bytes(node).and(self.may(node, wanted)),
            None => self.make(path, true, Body::File(Vec::new()), mode?),
        }
    }

    pub fn read(&mut self, path: &str) -> Option<&[u8]> {
        let node = self.open(path, READ, None)?;
        self.bytes(node)
    }

    pub fn write(&mut self, path: &str, bytes: &[u8]) -> Option<usize> {
        let node = self.open(path, WRITE, Some(0o666))?;
        *self.change(node) = bytes.to_vec();
        Some(node)
    }

    /// Whether the user may make a draft for the path.
    pub fn draft(&self, path: &str) -> Option<()> {
        let place = self.place(path, true)?;
        self.may(place.dir, WRITE)?;
        place.node.map_or(Some(()), |node| self.bytes(node).and(self.may(node, WRITE)).map(drop))
    }

    /// The user's own file with one name is replaced, so a reader that has it open keeps the old bytes.
    pub fn publish(&mut self, path: &str, bytes: &[u8]) -> Option<()> {
        let place = self.place(path, true)?;
        let names = |node| self.paths(0).iter().filter(|(_, it)| *it == node).count();
        let Some(old) = place.node.filter(|old| self.owns(*old) && names(*old) == 1) else {
            return self.write(path, bytes).map(drop);
        };

        let new = Node { body: Body::File(bytes.to_vec()), mtime: None, ..self.nodes[old].clone() };
        self.set(place, Some(self.nodes.len()))?;
        self.nodes.push(new);
        Some(())
    }

    pub fn copy(&mut self, from: &str, to: &str) -> Option<u64> {
        let source = self.open(from, READ, None)?;
        let target = self.open(to, WRITE, Some(self.nodes[source].mode & 0o777))?;
        need(source != target)?;
        *self.change(target) = self.bytes(source)?.to_vec();
        Some(self.bytes(source)?.len() as u64)
    }

    pub fn link(&mut self, from: &str, to: &str) -> Option<()> {
        let node = self.find(from, false).filter(|it| self.entries(*it).is_none())?;
        need(self.owns(node) || self.bytes(node).and(self.may(node, READ | WRITE)).is_some())?;
        self.set(self.place(to, false).filter(|it| it.node.is_none())?, Some(node))
    }

    /// Whether the node is an empty directory, or else no directory.
    fn can_go(&self, node: usize, as_dir: bool) -> bool {
        self.entries(node).map_or(!as_dir, |entries| as_dir && entries.is_empty())
    }

    pub fn remove(&mut self, path: &str, as_dir: bool) -> Option<()> {
        let place = self.place(path, false)?;
        need(self.can_go(place.node?, as_dir))?;
        self.set(place, None)
    }

    /// Only for root, because another user's call may stop anywhere.
    pub fn remove_all(&mut self, path: &str) -> Option<()> {
        let place = self.place(path, false)?;
        need(self.bytes(place.node?).is_none())?;
        self.set(place, None)
    }

    pub fn rename(&mut self, from: &str, to: &str) -> Option<()> {
        let old = self.place(from, false)?;
        let new = self.place(to, false)?;
        let moved = old.node?;
        if new.node == old.node {
            return Some(());
        }
        let is_dir = self.entries(moved).is_some();
        need(new.dir != moved && self.paths(moved).iter().all(|(_, it)| *it != new.dir))?;
        need(new.node.is_none_or(|it| self.can_go(it, is_dir)))?;
        need(!is_dir || old.dir == new.dir || self.may(moved, WRITE).is_some())?;
        self.may_set(&new)?;
        self.set(old, None)?;
        self.set(new, Some(moved))
    }
}
