//! Programs that work on the same files through two mounts, as on two hosts. No test waits for a
//! cache to expire.

use super::{is_installed, script};
use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{Turn, json, pause, turn};
use serde_json::Value;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Barrier;

/// Defines `both COMMAND`, which runs the command twice on each mount, all at the same time. Its
/// argument is a number from 1 to 4. The mounts are the directories `here` and `there`.
const PRELUDE: &str = r#"
    export GIT_{AUTHOR,COMMITTER}_{NAME=test,EMAIL=test@localhost}
    both() {
        local running=()
        for dir in here there here there; do
            (cd $dir; "$@" $((${#running[@]} + 1))) &
            running+=($!)
        done
        for one in "${running[@]}"; do wait $one; done
    }
"#;

/// A cluster with two mounts.
struct Hosts {
    here: Mount,
    there: Mount,
    cluster: Cluster,
    _turn: Turn,
}

impl Hosts {
    fn start(name: &str) -> Hosts {
        let _turn = turn();
        let cluster = Cluster::start(name, Options::new(1, 2));
        Hosts { here: cluster.mount("here"), there: cluster.mount("there"), cluster, _turn }
    }

    /// Runs a script that must succeed, and returns what it prints.
    fn run(&self, lines: &str) -> String {
        let temp = &self.cluster.temp;
        script(&format!("{PRELUDE}{lines}"), temp.path(), &temp.dir("home"))
    }
}

#[test]
fn no_look_is_stale_and_no_update_is_lost() {
    let hosts = Hosts::start("exchanges");
    let [here, there] = [&hosts.here, &hosts.there].map(|mount| mount.dir.to_str().unwrap());
    let flags = "--json --rounds 1 --only exchanges,appends,increments --exchanges 40 --accesses 40 --seconds 60";
    let args = ["bench", here, "--second", there].into_iter().chain(flags.split(' '));
    let report = json("mooseng", &args.collect::<Vec<_>>());
    let rows = report["results"].as_array().unwrap().iter();
    let counts: Vec<&Value> = rows.filter(|row| row["unit"] != "1/s").collect();
    assert_eq!(counts.len(), 9, "{report:#}");
    let is_right = |row: &Value| row["places"][0]["count"] == 0 && row["places"][0]["of"] == 40;
    let wrong = counts.iter().filter(|row| !is_right(row)).map(|row| format!("{row}\n"));
    assert_eq!(wrong.collect::<String>(), "");
}

const RANKS: usize = 4;

/// The calls of one rank for a file of MPI-IO, in phases between barriers. All ranks look for the
/// file, rank 0 creates it, and the others open it without O_CREAT. Each writes its part and reads
/// all parts. Rank 0 deletes the file.
fn mpi_phase(phase: usize, rank: usize, path: &Path, file: &mut Option<File>) -> io::Result<()> {
    let expect = |is_so: bool, otherwise: &str| {
        if is_so { Ok(()) } else { Err(io::Error::other(otherwise.to_owned())) }
    };
    match (phase, &*file) {
        (0, _) => expect(!fs::exists(path)?, "the deleted file is there")?,
        (1, _) if rank == 0 => drop(File::create_new(path)?),
        (2, _) => *file = Some(File::options().read(true).write(true).open(path)?),
        (3, Some(file)) => {
            file.write_all_at(&[rank as u8 + 1; 1000], rank as u64 * 1000)?;
            file.sync_all()?;
        }
        (4, Some(file)) => {
            let mut all = [0; RANKS * 1000];
            file.read_exact_at(&mut all, 0)?;
            let is_whole = (0..).zip(all).all(|(at, byte)| at / 1000 + 1 == usize::from(byte));
            expect(is_whole, "a part is missing")?;
        }
        (5, _) => *file = None,
        (6, _) if rank == 0 => fs::remove_file(path)?,
        _ => {}
    }
    Ok(())
}

#[test]
fn ranks_open_and_read_one_file_right_after_barriers() {
    let hosts = Hosts::start("barrier");
    let barrier = Barrier::new(RANKS);
    // A rank that fails goes on, because the others would wait for it at the barrier.
    let run = |rank: usize| {
        let path = [&hosts.here, &hosts.there][rank % 2].path("output");
        let mut file = None;
        let mut errors = String::new();
        for (round, phase) in (0..20).flat_map(|round| (0..7).map(move |phase| (round, phase))) {
            if let Err(error) = mpi_phase(phase, rank, &path, &mut file) {
                errors += &format!("round {round}, phase {phase}, rank {rank}: {error}\n");
            }
            barrier.wait();
        }
        errors
    };
    let errors: String = std::thread::scope(|scope| {
        let ranks: Vec<_> = (0..RANKS).map(|rank| scope.spawn(move || run(rank))).collect();
        ranks.into_iter().map(|rank| rank.join().unwrap()).collect()
    });
    assert!(errors.is_empty(), "{errors}");
}

/// The lock is on another file than the data, so only the names and attributes of that file carry
/// the update.
#[test]
fn updates_under_pythons_filelock_are_kept() {
    if !is_installed("python3-filelock", "/usr/bin/python3 -c 'import filelock'") {
        return;
    }
    let printed = Hosts::start("filelock").run(
        r#"
        mkdir here/data; echo 0 > here/data/count
        both /usr/bin/python3 -c "
import filelock, itertools, os, pathlib, time
count, new = pathlib.Path('data/count'), pathlib.Path('data/new')
for _ in range(10):
    with filelock.FileLock('lock').acquire(timeout=60, poll_interval=0.005):
        new.write_text(str(int(count.read_text()) + 1))
        new.replace(count)
        free = next(n for n in itertools.count() if not os.path.exists(f'data/run{n}'))
        pathlib.Path(f'data/run{free}').touch()
    time.sleep(0.01)"
        for dir in here there; do echo $(cat $dir/data/count) $(ls $dir/data | grep -c run); done"#,
    );
    assert_eq!(printed, "40 40\n40 40\n");
}

#[test]
fn git_commits_in_turns_in_one_working_tree() {
    if !is_installed("git", "git --version") {
        return;
    }
    let printed = Hosts::start("git-turns").run(
        r#"
        git init -q -b main --template= here/tree
        for dir in here there here there here there; do
            git -C $dir/tree status --short
            echo $dir >> $dir/tree/log
            git -C $dir/tree add log; git -C $dir/tree commit -qm $dir
        done
        git -C here/tree gc -q
        branch() { git -C tree branch -q branch$1 main~$1; }
        both branch
        for dir in there here; do
            git -C $dir/tree fsck --strict
            echo $(git -C $dir/tree rev-list --count main) $(wc -l < $dir/tree/log) $(git -C $dir/tree branch | wc -l)
        done"#,
    );
    assert_eq!(printed, "6 6 5\n6 6 5\n");
}

/// A writer that finds a stale name of the journal takes it for that of a crash, and rolls a commit
/// back.
#[test]
fn sqlite_with_a_rollback_journal_keeps_every_commit() {
    if !is_installed("sqlite3", "sqlite3 -version") {
        return;
    }
    let printed = Hosts::start("sqlite-journal").run(
        r#"
        sqlite3 here/db 'create table t (writer, n, pad); create table total (n); insert into total values (0)'
        write() {
            for n in $(seq 8); do
                echo "begin immediate; insert into t values ($1, $n, zeroblob(3000)); update total set n = n + 1; commit;"
            done | sqlite3 -bail -cmd '.timeout 60000' db
        }
        both write
        for dir in here there; do
            sqlite3 $dir/db 'pragma integrity_check; select count(*), sum(n), (select n from total) from t'
        done"#,
    );
    assert_eq!(printed, "ok\n32|144|32\n".repeat(2));
}

#[test]
fn a_second_git_status_sends_no_query_and_a_third_sees_a_change() {
    if !is_installed("git", "git --version") {
        return;
    }
    let hosts = Hosts::start("git-status");
    hosts.run(
        "git init -q -b main --template= here/tree; cd here/tree
        mkdir -p {a,b}/{c,d}; for file in {a,b}/{c,d}/{1..10}; do echo same > $file; done
        git add .; git commit -qm files",
    );
    let status = || hosts.run("git -C there/tree --no-optional-locks status --short");
    let queries = || hosts.there.stats()["client"]["queries"].as_u64().unwrap();
    assert_eq!(status(), "");
    let again = || {
        // Longer than a mount uses an answer that comes without a share.
        pause(1_200);
        let before = queries();
        assert_eq!(status(), "");
        queries() - before
    };
    // On a busy machine the leader may answer too late once, and the mount then gives its shares
    // up.
    let sent: Vec<u64> = (0..3).map(|_| again()).take_while(|sent| *sent > 0).collect();
    assert!(sent.len() < 3, "queries of each status: {sent:?}");
    hosts.run("echo else > here/tree/a/c/1; rm here/tree/b/c/2; touch here/tree/b/d/new");
    assert_eq!(status(), " M a/c/1\n D b/c/2\n?? b/d/new\n");
}

/// How many lines with this text the two mounts have logged.
fn logged(hosts: &Hosts, text: &str) -> [usize; 2] {
    [&hosts.here, &hosts.there]
        .map(|mount| mount.daemon.as_ref().unwrap().log().matches(text).count())
}

#[test]
fn a_mount_warns_once_of_mappings_that_two_hosts_write() {
    if !is_installed("python3", "/usr/bin/python3 -V") {
        return;
    }
    let hosts = Hosts::start("mappings");
    let write = |arguments: &str| {
        let program = "
import fcntl, mmap, os, sys
flock = fcntl.flock if sys.argv[1] == 'locked' else lambda *_: None
files = [os.open(dir + '/file', os.O_RDWR) for dir in sys.argv[2:]]
maps = [mmap.mmap(file, 0) for file in files]
for byte in range(3):
    for at, one in enumerate(maps):
        flock(files[at], fcntl.LOCK_EX)
        one[at] = byte
        one.flush()
        flock(files[at], fcntl.LOCK_UN)";
        hosts.run(&format!("/usr/bin/python3 -c \"{program}\" {arguments}"));
        logged(&hosts, "writing through mmap")
    };
    hosts.run("head -c 4096 /dev/zero > here/file");
    assert_eq!(write("unlocked here here"), [0, 0]);
    assert_eq!(write("locked here there"), [0, 0]);
    assert_eq!(write("unlocked here there")[1], 1);
}

#[test]
fn a_mount_warns_once_of_sqlite_in_wal_mode_on_two_hosts() {
    if !is_installed("sqlite3", "sqlite3 -version") {
        return;
    }
    let hosts = Hosts::start("sqlite-wal");
    hosts.run("sqlite3 here/db 'pragma journal_mode = wal; create table t (n)'");
    let read_beside = |dir: &str| {
        hosts.run(&format!("sqlite3 here/db 'select * from t' '.shell sqlite3 {dir}/db .tables'"));
        logged(&hosts, "database in WAL mode")
    };
    assert_eq!(read_beside("here"), [0, 0]);
    assert_eq!([read_beside("there"), read_beside("there")], [[0, 1]; 2]);
}
