//! Databases, which mix locks, mappings and synced writes.

use super::Use;

#[test]
fn sqlite_keeps_what_several_writers_commit() {
    let works = r#"
        for mode in delete wal; do
            sqlite3 $mode.db "pragma journal_mode = $mode; create table t (writer, n, pad)"
            writers=()
            for writer in 1 2; do
                for n in $(seq 10); do echo "insert into t values ($writer, $n, zeroblob(3000));"; done |
                    sqlite3 -bail -cmd '.timeout 60000' -cmd 'pragma mmap_size = 1000000' $mode.db > /dev/null &
                writers+=($!)
            done
            for writer in "${writers[@]}"; do wait $writer; done
        done"#;
    let looks = r#"
        for mode in delete wal; do
            sqlite3 $mode.db 'pragma integrity_check; select count(*), sum(n) from t'
        done"#;
    if let Some(printed) =
        (Use { name: "sqlite3", probe: "sqlite3 -version", works, looks }).compare()
    {
        assert_eq!(printed.matches("ok\n20|110\n").count(), 2, "{printed}");
    }
}

/// LMDB reads through a mapping, and commits through a second, write-only descriptor.
#[test]
fn lmdb_keeps_every_committed_key() {
    let works = r#"/usr/bin/python3 -c "
import lmdb
with lmdb.open('db') as db:
    for n in range(20):
        with db.begin(write=True) as change: change.put(b'%d' % n, b'x' * 500)
    print(db.stat()['entries'], 'keys')""#;
    let looks = r#"/usr/bin/python3 -c "
import lmdb
with lmdb.open('db') as db, db.begin() as view: print(len(list(view.cursor())), 'keys')""#;
    let probe = "/usr/bin/python3 -c 'import lmdb'";
    if let Some(printed) = (Use { name: "python3-lmdb", probe, works, looks }).compare() {
        assert_eq!(printed, "20 keys\n20 keys\n");
    }
}
