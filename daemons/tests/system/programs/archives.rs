//! Programs that copy files, and that trust st_blocks and SEEK_HOLE to tell them what they need not
//! read.

use super::Use;

/// Lists a tree with modes, links and checksums.
const LISTS: &str =
    "find . -printf '%p %y %m %n %l\\n' | sort; find . -type f | sort | xargs cksum";

#[test]
fn tar_archives_what_was_just_written() {
    let works = r#"
        for round in 1 2 3 4 5; do
            mkdir d$round
            cp "$NOISE" d$round/file
            tar -C d$round -Scf - file | tar -xO | cksum
        done
        truncate -s 5M d1/sparse
        dd if="$NOISE" of=d1/sparse bs=100k seek=7 conv=notrunc status=none
        ln d1/file d1/hard; ln -s file d1/soft
        mkdir copy; tar -Scf - d1 | tar -C copy -xpf -
        cp --sparse=auto -a d1 again"#;
    Use { name: "tar", probe: "tar --version", works, looks: LISTS }.compare();
}

#[test]
fn rsync_copies_and_updates_a_tree() {
    let works = r#"
        mkdir -p from/sub
        for n in 1 100 5000 300000; do head -c $n "$NOISE" > from/sub/$n; done
        truncate -s 2M from/sparse; cat "$NOISE" >> from/sparse; ln from/sparse from/hard
        rsync -aHS from/ to/
        printf changed | dd of=from/sub/300000 seek=9000 bs=1 conv=notrunc status=none
        rm from/sub/100
        rsync -aHc --inplace --no-whole-file --delete from/ to/
        diff -r from to"#;
    Use { name: "rsync", probe: "rsync --version", works, looks: LISTS }.compare();
}
