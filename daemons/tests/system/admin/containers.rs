//! A mount in a PID namespace of its own, which sees none of its callers' groups.

use super::snapshots::said;
use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{need_fuse, turn};
use crate::mounting::mount_in_container;

/// What a line of shell prints for user 1000 with this first group and this further one.
fn in_groups(mount: &Mount, [first, further]: [u32; 2], line: &str) -> String {
    said(
        mount,
        0,
        &format!("setpriv --reuid 1000 --regid {first} --groups {further} sh -c '{line}'"),
    )
}

const MEMBERS: [[u32; 2]; 2] = [[2000, 1000], [1000, 2000]];
const STRANGER: [u32; 2] = [1000, 3000];

#[test]
fn setfacl_keeps_setgid_unless_that_could_be_a_privilege() {
    if !crate::programs::is_installed("setfacl", "setfacl --version") {
        return;
    }
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("container-acls", Options::new(1, 2));
    let inside = mount_in_container(&cluster, "inside");
    for (groups, modes) in [(MEMBERS[0], "2775 2775\n"), (MEMBERS[1], "2775 775\n")] {
        said(&inside, 0, "mkdir -p d; touch f; chown 1000:2000 d f; chmod 2775 d f");
        assert_eq!(
            in_groups(
                &inside,
                groups,
                "setfacl -m u:7:r d f; stat -c %a d f | xargs; setfacl -b d f"
            ),
            modes
        );
    }
}

#[test]
fn only_members_of_a_group_get_into_its_trash_and_its_snapshots() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("container-groups", Options::new(1, 2));
    let inside = mount_in_container(&cluster, "inside");
    let make = "mkdir -p open denied closed/in opened/in; chgrp 2000 *; chmod 2775 open; chmod 757 denied; chmod 750 closed opened; \
        for d in open denied closed/in opened/in; do echo old > $d/f; done; sync .";
    assert_eq!(said(&inside, 0, make), "");
    cluster.admin("snapshot create / s");
    said(&inside, 0, "rm denied/f; chmod 755 opened");
    for groups in MEMBERS {
        said(&inside, 0, "rm open/f");
        assert!(
            in_groups(&inside, groups, "$M undo open/f; cat open/f").ends_with("restored\nold\n"),
            "{groups:?}"
        );
        assert_eq!(in_groups(&inside, groups, "cat closed/in/.snapshots/s/f"), "old\n");
        assert!(
            in_groups(&inside, groups, "ls denied/.snapshots/trash/").contains("Permission denied")
        );
        for path in ["open/.snapshots/trash/", "opened/in/.snapshots/s/"] {
            assert!(
                in_groups(&inside, STRANGER, &format!("ls {path}")).contains("Permission denied"),
                "{path}"
            );
        }
    }
}
