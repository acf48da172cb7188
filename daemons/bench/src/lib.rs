//! `mooseng bench`: measures how fast a directory is, or compares directories in interleaved
//! rounds.
#![cfg(not(feature = "sim"))]
// Programs use files, processes and threads of the operating system directly.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod cached;
mod caches;
mod data_set;
mod report;
mod second;
mod shared;
mod small;
mod stream;
mod tree;

use clap::{Args, ValueEnum};
use mooseng_process::fail::Fail;
use report::{Report, Results};
use second::{Pair, exchanges, readers, writers};
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};
use tree::SourceTree;

/// Longer than the second for which a mount may use cached names and attributes that it cannot be
/// sure of.
const PAST_TTL: Duration = Duration::from_millis(1_200);

/// The arguments of `mooseng bench`.
#[derive(Args)]
pub struct BenchArgs {
    /// Directory to benchmark
    dir: PathBuf,
    /// Another directory to compare with; the directories are benchmarked in turn. Can be repeated
    #[arg(long, value_name = "DIR2")]
    against: Vec<PathBuf>,
    /// Path of the same directory on a second mount, to benchmark two mounts that share files.
    /// Specify it once for DIR, then once for each --against
    #[arg(long, value_name = "DIR2")]
    second: Vec<PathBuf>,
    /// Comma-separated workloads to run. The two-mount workloads (`exchanges` and those listed
    /// after it) require --second. By default, all two-mount workloads run if --second is given,
    /// and all single-mount workloads otherwise
    #[arg(long, value_delimiter = ',', value_name = "WORKLOAD")]
    only: Vec<Workload>,
    /// Number of rounds; the report shows the median of each measurement
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Run a smoke test with small sizes and at most three rounds; the results say little about
    /// performance
    #[arg(long)]
    quick: bool,
    /// Size of the large file in MiB
    #[arg(long, default_value_t = 1024)]
    size_mib: u64,
    /// Number of small files
    #[arg(long, default_value_t = 5000)]
    files: usize,
    /// Number of operations in the random read, random write, hand-over, append and increment
    /// workloads
    #[arg(long, default_value_t = 5000)]
    accesses: usize,
    /// Number of files in the source tree used by the tar, grep, rsync and rm workloads
    #[arg(long, default_value_t = 5400)]
    tree_files: usize,
    /// Number of exchanges of each type; in an exchange, one mount changes a file and the other
    /// checks for the change
    #[arg(long, default_value_t = 1000)]
    exchanges: usize,
    /// Time limit in seconds for each two-mount measurement in each round
    #[arg(long, default_value_t = 10)]
    seconds: u32,
}

/// Measurements that run together, and that `--only` can choose.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Workload {
    LargeFile,
    CachedFile,
    SmallFiles,
    OneDirectory,
    DataSet,
    SourceTree,
    Exchanges,
    HandOvers,
    Appends,
    Watched,
    Creates,
    Names,
    Increments,
    Walks,
}

impl Workload {
    /// Its name on the command line.
    fn name(self) -> String {
        self.to_possible_value().expect("no workload is hidden").get_name().to_owned()
    }

    fn needs_second(self) -> bool {
        self >= Workload::Exchanges
    }

    /// In which rounds it runs: 2 means in every second one.
    fn every(self) -> usize {
        if matches!(self, Workload::SourceTree | Workload::Walks) { 2 } else { 1 }
    }
}

/// Rounds and sizes of a run.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) rounds: usize,
    pub(crate) file_bytes: u64,
    pub(crate) files: usize,
    pub(crate) accesses: usize,
    pub(crate) tree_files: usize,
    pub(crate) exchanges: usize,
    /// After this time a measurement on two mounts ends early.
    pub(crate) row_time_max: Duration,
}

impl BenchArgs {
    fn sizes(&self) -> Sizes {
        let full = Sizes {
            rounds: self.rounds.max(1),
            file_bytes: self.size_mib.max(1) << 20,
            files: self.files.max(8),
            accesses: self.accesses.max(16),
            tree_files: self.tree_files.max(1),
            exchanges: self.exchanges.max(1),
            row_time_max: Duration::from_secs(self.seconds.max(1).into()),
        };
        if !self.quick {
            return full;
        }
        Sizes {
            rounds: full.rounds.min(3),
            file_bytes: full.file_bytes.min(32 << 20),
            files: full.files.min(200),
            accesses: full.accesses.min(200),
            tree_files: full.tree_files.min(200),
            exchanges: full.exchanges.min(50),
            row_time_max: Duration::from_secs(1),
        }
    }

    /// The workloads to run, in their order.
    fn workloads(&self) -> Result<Vec<Workload>, Fail> {
        let has_second = !self.second.is_empty();
        if let Some(workload) = self.only.iter().find(|one| one.needs_second() && !has_second) {
            return Err(Fail::usage(format!("--only {} requires --second", workload.name())));
        }
        let is_chosen = |workload: &Workload| match self.only.as_slice() {
            [] => workload.needs_second() == has_second,
            only => only.contains(workload),
        };
        Ok(Workload::value_variants().iter().copied().filter(is_chosen).collect())
    }

    /// Prepares the measured directories.
    fn places(&self) -> Result<Vec<Place>, Fail> {
        if !self.second.is_empty() && self.second.len() != 1 + self.against.len() {
            return Err(Fail::usage("specify --second once for DIR and once for each --against"));
        }
        let place = |(number, dir): (usize, &PathBuf)| {
            let mut place = Place::new(dir)?;
            if let Some(second) = self.second.get(number) {
                place.second = Some(second::find(&place, number, second)?);
            }
            Ok(place)
        };
        std::iter::once(&self.dir).chain(&self.against).enumerate().map(place).collect()
    }
}

/// One measured directory. Dropping it removes the benchmark's files.
pub(crate) struct Place {
    /// The path as typed.
    pub(crate) name: String,
    /// The benchmark's own directory inside.
    pub(crate) work: PathBuf,
    /// The same directory through a second mount.
    pub(crate) second: Option<PathBuf>,
}

impl Place {
    fn work_name() -> String {
        format!("mooseng-bench-{}", std::process::id())
    }

    fn new(dir: &Path) -> Result<Place, Fail> {
        let work = dir.join(Place::work_name());
        std::fs::create_dir(&work).map_err(|e| Fail::at(&work, e))?;
        Ok(Place { name: dir.display().to_string(), work, second: None })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.work);
    }
}

/// Runs the benchmark and prints what it measured.
pub fn run(json: bool, args: &BenchArgs) -> Result<(), Fail> {
    let (report, failures) = measure(args, !json)?;
    report.print(json);
    match failures {
        0 => Ok(()),
        _ => Err(Fail::new("a two-mount workload failed; see the report for the reason")),
    }
}

/// Runs all rounds. Also returns how often a workload on two mounts has failed. The others go on
/// after that, because a filesystem may lack what one of them needs, such as locks.
fn measure(args: &BenchArgs, shows_progress: bool) -> Result<(Report, usize), Fail> {
    let sizes = args.sizes();
    let workloads = args.workloads()?;
    let places = args.places()?;
    let needs_tree = workloads.contains(&Workload::SourceTree);
    let tree = needs_tree.then(|| SourceTree::new(sizes.tree_files)).transpose()?;
    let mut report = Report::new(&places, sizes);
    let mut failures = 0;
    for round in 0..sizes.rounds {
        for workload in workloads.iter().filter(|one| round.is_multiple_of(one.every())) {
            // If there are several directories, they take turns in being measured first.
            for turn in 0..places.len() {
                let index = (turn + round / workload.every()) % places.len();
                let place = &places[index];
                let name = workload.name();
                if shows_progress {
                    eprintln!("round {} of {}: {name}, {}", round + 1, sizes.rounds, place.name);
                }
                let results = &mut Results { report: &mut report, place: index };
                let mut on_two = |run: fn(&Pair, &mut Results<'_>) -> io::Result<()>| {
                    let pair = Pair::new(place, &format!("{name}-{round}"), sizes);
                    if let Err(error) = pair.and_then(|pair| run(&pair, results)) {
                        results.leave_out(&name, error.to_string());
                        failures += 1;
                    }
                };
                match workload {
                    Workload::LargeFile => stream::run(place, sizes, results)?,
                    Workload::CachedFile => cached::run(place, sizes, results)?,
                    Workload::SmallFiles => small::run(place, sizes, results)?,
                    Workload::OneDirectory => shared::run(place, sizes, results)?,
                    Workload::DataSet => data_set::run(place, sizes, results)?,
                    Workload::SourceTree => {
                        tree.as_ref().expect("made for this workload").run(place, results)?;
                    }
                    Workload::Exchanges => on_two(exchanges::run),
                    Workload::HandOvers => on_two(writers::hand_over),
                    Workload::Appends => on_two(writers::append),
                    Workload::Watched => on_two(readers::watch),
                    Workload::Creates => on_two(writers::create),
                    Workload::Names => on_two(writers::names),
                    Workload::Increments => on_two(writers::increment),
                    Workload::Walks => on_two(readers::walk),
                }
            }
        }
    }
    Ok((report, failures))
}

/// A measured quantity. Larger is better for speeds, and smaller for counts of errors.
#[derive(PartialEq, Eq)]
pub(crate) struct Metric {
    pub(crate) name: String,
    pub(crate) unit: &'static str,
}

pub(crate) fn metric(name: &str, unit: &'static str) -> Metric {
    Metric { name: name.to_owned(), unit }
}

/// Pseudo-random bytes, which no filesystem can compress or deduplicate.
pub(crate) fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut random = Random(seed | 1);
    (0..len.div_ceil(8)).flat_map(|_| random.next().to_le_bytes()).take(len).collect()
}

/// Pseudo-random numbers by xorshift64, from a seed that must not be 0. They are the same in every
/// run.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }
}

/// Runs `work(number)` on threads with the numbers from 0 on. Returns the seconds until the last
/// thread is done.
pub(crate) fn timed<F>(threads: usize, work: F) -> Result<f64, Fail>
where
    F: Fn(usize) -> io::Result<()> + Sync,
{
    on_threads(threads, work).map_err(|e| Fail::new(format!("the benchmark failed: {e}")))
}

/// [`timed`], which returns the error of a thread as it is.
fn on_threads(threads: usize, work: impl Fn(usize) -> io::Result<()> + Sync) -> io::Result<f64> {
    let begin = Instant::now();
    let outcome: io::Result<()> = thread::scope(|scope| {
        let running: Vec<_> = (0..threads)
            .map(|number| {
                let work = &work;
                scope.spawn(move || work(number))
            })
            .collect();
        let join = |thread: thread::ScopedJoinHandle<'_, io::Result<()>>| {
            thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked")))
        };
        running.into_iter().try_for_each(join)
    });
    outcome.map(|()| begin.elapsed().as_secs_f64())
}

/// Adds the path to an error.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error + '_ {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A temporary directory. Dropping it removes it.
    pub(super) struct Scratch(Place);

    impl Scratch {
        pub(super) fn new(name: &str) -> Scratch {
            let work = std::env::temp_dir().join(format!("mooseng-{name}-{}", std::process::id()));
            Scratch(Place { name: name.to_owned(), work, second: None })
        }

        pub(super) fn dir(&self, name: &str) -> PathBuf {
            let dir = self.0.work.join(name);
            std::fs::create_dir_all(&dir).unwrap();
            dir
        }

        /// The arguments of a command line in which `A` and `B` stand for two directories.
        fn args(&self, line: &str) -> BenchArgs {
            let mut args = parse(line);
            let dirs = [&mut args.dir].into_iter().chain(&mut args.against).chain(&mut args.second);
            dirs.for_each(|dir| *dir = self.dir(dir.to_str().unwrap()));
            args
        }

        fn assert_clean(&self) {
            for dir in ["A", "B"].map(|name| self.dir(name)) {
                assert_eq!(std::fs::read_dir(dir).unwrap().count(), 0, "files of the run are left");
            }
        }
    }

    pub(super) fn parse(line: &str) -> BenchArgs {
        let command = BenchArgs::augment_args(clap::Command::new("bench").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split(' ')).unwrap();
        clap::FromArgMatches::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn a_quick_run_measures_everything_on_both_directories() {
        let scratch = Scratch::new("quick");
        let line =
            "A --against B --rounds 1 --size-mib 2 --files 16 --accesses 16 --tree-files 120";
        let value = measure(&scratch.args(line), false).unwrap().0.as_json();
        let results = value["results"].as_array().unwrap();
        let left_out = value["left_out"].as_array().unwrap();
        assert_eq!(results.len() + left_out.len() / 2, 39, "{value:#}");
        for one in left_out {
            let reason = one["reason"].as_str().unwrap();
            assert!(reason.ends_with("is not installed"), "{one}");
        }
        for result in results {
            assert!(result["ratio"].as_f64().unwrap() > 0.0, "{result}");
            assert_eq!(result["places"].as_array().unwrap().len(), 2);
        }
        scratch.assert_clean();
    }

    #[test]
    fn a_local_directory_as_its_own_second_mount_is_never_stale() {
        let scratch = Scratch::new("second");
        let args = scratch.args("A --second A --quick --rounds 1 --exchanges 10");
        let (report, failures) = measure(&args, false).unwrap();
        let value = report.as_json();
        let results = value["results"].as_array().unwrap();
        assert_eq!((results.len(), failures), (30, 0), "{value:#}");
        for result in results {
            let place = &result["places"][0];
            match result["unit"].as_str().unwrap() {
                "stale" | "lost" => assert!(place["count"] == 0 && place["of"] != 0, "{result}"),
                _ => assert!(place["median"].as_f64().unwrap() > 0.0, "{result}"),
            }
        }
        scratch.assert_clean();
    }

    #[test]
    fn a_wrong_second_mount_is_refused() {
        let scratch = Scratch::new("refused");
        for (line, says) in [
            ("A --only appends", "--only appends requires --second"),
            ("A --against B --second A", "once for each --against"),
            ("A --against B --second A --second A", "/B on another mount, but"),
        ] {
            let fail = measure(&scratch.args(line), false).err().expect(line);
            assert!(fail.code() == 2 && fail.to_string().contains(says), "{line}: {fail}");
        }
        scratch.assert_clean();
    }

    #[test]
    fn an_error_names_its_file() {
        let fail =
            timed(2, |_| std::fs::read("/no/such").map(drop).map_err(at(Path::new("/no/such"))));
        assert!(fail.unwrap_err().to_string().contains("/no/such: No such file"));
    }
}
