//! Lists, restores and verifies a store of arbitrary bytes, as `mooseng receive` does.
//!
//! An input whose checksums are corrected is the content of a pack, which gets sealed with the key.
//! Its number is the offset of the tree's root. Any other input is the pack as the store has it.

use super::{split, with_first};
use futures_util::{FutureExt, TryStreamExt};
use mooseng_core::trust::sealing::Key;
use mooseng_offsite::receive::presence::Presence;
use mooseng_offsite::receive::{Step, steps};
use mooseng_offsite::{Archive, Error, forge, pb, verify};
use prost::Message;
use std::path::{Component, Path};
use std::sync::Arc;

fn key() -> Key {
    Key::parse(&format!("mooseng-key-{:064}", 1)).expect("a key")
}

pub(super) fn run(input: &[u8]) {
    restored_bytes(input);
}

fn restored_bytes(input: &[u8]) -> usize {
    let (corrects, root, rest) = split(input);
    let store = forge(&key(), rest, root.into());
    if !corrects {
        store.0.lock().last_entry().expect("a pack").insert(rest.to_vec().into());
    }
    let read = async {
        let archive = Archive::open(Arc::new(store), key()).await?;
        let copies = archive.copies().await?.finished;
        verify::verify(&archive, 1, &copies, drop, |_, _, _| {}).await?;
        let all = steps(&archive, 1, &copies[0], Path::new(""), |_| Presence::Wanted);
        let bytes = all.map_ok(|batch| batch.iter().map(vet).sum::<usize>());
        bytes.try_fold(0, |sum, bytes| std::future::ready(Ok::<_, Error>(sum + bytes))).await
    };
    // A cell of tokio's may make a reader wait for another one of the same task.
    let mut read = Box::pin(read);
    let outcome =
        std::iter::repeat_with(|| read.as_mut().now_or_never()).take(100_000).flatten().next();
    outcome.expect("a reader ends").expect("damage ends no command")
}

/// No name leads out of the target. Returns the bytes of the step.
fn vet(step: &Step) -> usize {
    if let Step::Enter(entry) | Step::Begin(entry) | Step::Link(entry, _) = step {
        assert!(entry.path.components().all(|it| matches!(it, Component::Normal(_))), "{entry:?}");
    }
    if let Step::Bytes(_, bytes) = step { bytes.len() } else { 0 }
}

/// A copy whose root directory has one file of this name, with the first five bytes of the pack.
fn copy_with(name: &[u8]) -> Vec<u8> {
    let row = |inode: u64, kind: u8, rest: &[u8], value: Vec<u8>| pb::Entry {
        key: [&inode.to_be_bytes()[..], &[kind], rest].concat().into(),
        value: value.into(),
    };
    let inode =
        |mode, size| pb::Inode { mode, size, nlink: 1, ..Default::default() }.encode_to_vec();
    let entries = vec![
        row(1, 0, b"", inode(0o040_755, 0)),
        row(1, 1, b"user.note", b"value".to_vec()),
        row(1, 2, &[&2_u64.to_be_bytes(), name].concat(), Vec::new()),
        row(2, 0, b"", inode(0o100_644, 9)),
        row(2, 3, &7_u64.to_be_bytes(), pb::Span { pack: 1, offset: 0, len: 5 }.encode_to_vec()),
    ];
    with_first(true, 5, &[b"hello", &pb::Node { level: 0, entries }.encode_to_vec()[..]].concat())
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    vec![copy_with(b"file"), copy_with(b"../file")]
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_name_is_restored() {
        let names: [&[u8]; 6] = [b"file", b"../file", b"/file", b"..", b"", b"a\0"];
        assert_eq!(names.map(|name| restored_bytes(&copy_with(name))), [5, 0, 0, 0, 0, 0]);
    }
}
