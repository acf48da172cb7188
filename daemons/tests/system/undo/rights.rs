//! Owners, groups and permissions of copies.

use super::{ANN, BOB, Desk, EVE, assert_says};

const WAYS: [&str; 3] = ["mooseng clone kept d", "mooseng undo d", "mooseng undo d --to s"];

#[test]
fn a_colleagues_files_keep_their_group() {
    let desk = Desk::new("undo-group");
    for (nth, way) in WAYS.iter().enumerate() {
        let enter = format!("mkdir -pm 777 {nth}; cd {nth}");
        desk.run_as(BOB, &format!("{enter}; mkdir d; echo plan > d/f; ln -s f d/l; chgrp -hR 200 d; chmod 2770 d; chmod 6770 d/f; cp -a d kept"));
        desk.snapshot(&format!("s{nth}"));
        desk.run_as(
            ANN,
            &format!("{enter}; rm -r d; {}", way.replace("--to s", &format!("--to s{nth}"))),
        );
        let found = desk.run_as(BOB, &format!("{enter}; stat -c '%u %g %a' d d/f d/l"));
        assert_eq!(found, "1001 200 2770\n1001 200 770\n1001 200 777\n", "{way}");
        desk.fails(EVE, &format!("cat {nth}/d/f"));
    }
}

#[test]
fn a_group_that_cannot_be_kept_hands_its_permissions_to_no_other() {
    if !crate::programs::is_installed("setfacl", "setfacl --version") {
        return;
    }
    let desk = Desk::new("undo-no-group");
    for (nth, way) in WAYS.iter().enumerate() {
        let make = "mkdir d; echo plan | tee d/acl d/mode d/denied; chown -R 7:300 d; chmod 2775 d; chmod 660 d/acl; chmod 2664 d/mode; \
            chmod 604 d/denied; setfacl -m u:1001:rwx d; setfacl -m u:1001:r,u:1002:r d/acl; cp -a d kept";
        desk.run(&format!("mkdir -m 777 {nth}; cd {nth}; {make}"));
        desk.snapshot(&format!("s{nth}"));
        desk.run_as(
            ANN,
            &format!("cd {nth}; rm -rf d; {}", way.replace("--to s", &format!("--to s{nth}"))),
        );
        assert_eq!(
            desk.run(&format!("cd {nth}; stat -c %a d/mode d/denied")),
            "644\n600\n",
            "{way}"
        );
        assert_eq!(desk.run_as(BOB, &format!("cat {nth}/d/acl")), "plan\n", "{way}");
        for line in ["cat d/acl", "touch d/new", "echo >> d/mode"] {
            desk.fails(EVE, &format!("cd {nth}; {line}"));
        }
    }
}

#[test]
fn a_file_that_gets_wider_permissions_back_is_named() {
    let desk = Desk::new("undo-reopened");
    desk.run("mkdir d; echo 1 | tee d/key d/notes d/saved");
    desk.snapshot("s");
    desk.run("chmod 600 d/key; echo 2 > d/notes");
    for flags in ["--dry-run", ""] {
        let said =
            desk.run(&format!("mooseng undo d --to s {flags} | grep -e accessible -e tightened"));
        assert_eq!(said, "d/key: accessible to more users than before\n");
    }
    let said = desk.run("echo 2 > new; chmod 600 new; mv new d/saved; mooseng undo d/saved");
    assert_says(&said, &["d/saved: accessible to more users than before"]);
}
