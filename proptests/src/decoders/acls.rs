//! Parses an ACL, and changes its mode.

use mooseng_core::posix::acl::Acl;

pub(super) fn run(input: &[u8]) {
    let Ok(Some(acl)) = Acl::parse(input) else { return };
    assert!(!acl.gives_more(1, (&acl, 1)));
    assert!(!acl.clone().for_other_group().gives_more(1, (&acl, 1)));
    assert_eq!((Acl::parse(&acl.value()), acl.value().len()), (Ok(Some(acl.clone())), input.len()));
    let changed = acl.clone().with_mode(0o4123);
    assert_eq!(changed.mode(), 0o123);
    assert_eq!(
        changed.with_mode(acl.mode()),
        acl,
        "chmod changes only the entries that the mode holds"
    );
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let value = |tags: &[u8]| {
        let entries = tags.iter().flat_map(|tag| [*tag, 0, 5, 0, 232, 3, 0, 0]);
        [2, 0, 0, 0].into_iter().chain(entries).collect()
    };
    vec![value(&[1, 4, 32]), value(&[1, 2, 4, 8, 16, 32])]
}
