//! The racing programs. Each repeats one step, and records what the checker needs.

use super::Syscalls;
use super::history::{
    BusySite, Deposit, History, Reading, Register, SITES, Version, content, number_in,
};
use crate::draw::{Draw, SplitMix};
use mooseng_core::errno::Errno;

/// The number of mounts.
pub const MOUNTS: usize = 3;
/// Only this mount may be killed.
pub const KILLED_MOUNT: usize = 2;

/// Workers that try a series of jobs in one order catch up with each other, and then collide.
const JOBS_PER_SERIES: usize = 12;
/// How long a site is busy before and after its directory is replaced, milliseconds.
const BUSY_MS: u64 = 20;
const BUSY_MS_MAX: u64 = 500;
/// A mount has usually reconnected so long after a fault, milliseconds.
const RECOVERY_MS: u64 = 6_000;

/// The errors of a mount that is cut off, lacks chunkservers, or was killed.
const EXCUSED: [i32; 4] = [libc::EIO, libc::ENOSPC, libc::ENOTCONN, libc::ECONNABORTED];

/// What a program does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Makes jobs.
    Producer,
    /// Claims the latest jobs, each by a rename.
    Worker,
    /// Replaces a file.
    Editor,
    /// Replaces a directory.
    Releaser,
    /// Reads what the last two replace, and now and then lists another mount's directory.
    Reader,
    /// Makes and removes directories beside the one that is replaced.
    Neighbour,
    /// Stores new files in the directory of its mount.
    Depositor,
    /// Renames new files throughout a fault, and syncs their directory only after it.
    Spooler,
}

impl Role {
    /// The programs of a mount.
    pub fn all_of(mount: usize) -> [Role; 9] {
        use Role::*;
        let own = [Producer, Releaser, Editor][mount];
        [own, Worker, Reader, Neighbour, Neighbour, Neighbour, Depositor, Spooler, Spooler]
    }

    /// The longest pause between two steps, milliseconds.
    fn pause_ms_max(self) -> u64 {
        match self {
            Role::Worker => 10,
            Role::Reader | Role::Neighbour => BUSY_MS,
            Role::Editor | Role::Depositor => 200,
            Role::Releaser => 600,
            Role::Producer | Role::Spooler => 2_000,
        }
    }
}

/// Makes the names that the programs expect.
pub async fn set_up(system: &mut impl Syscalls, history: &History) -> Result<(), Errno> {
    for dir in ["jobs", "docs", "releases"] {
        system.mkdir(dir).await?;
    }
    for site in 0..SITES {
        system.mkdir(&format!("site-{site}")).await?;
        system.mkdir(&format!("site-{site}/current")).await?;
    }

    for register in (0..SITES).map(|site| Register::Release { site }).chain([Register::Document]) {
        store(system, &register.path(), 0, true).await?;
        let first = Version { began_ns: 0, is_renamed: true, durable_ns: Some(0) };
        history.events.lock().versions.insert(register, vec![first]);
    }
    Ok(())
}

/// Runs a program until the history ends.
pub async fn run(system: impl Syscalls, history: &History, role: Role, mount: usize, seed: u64) {
    let mut program = Program { system, history, mount, rng: SplitMix(seed), jobs_tried: 0 };
    let mut sites = (0..SITES).cycle();
    while !history.is_over() {
        let outcome = match role {
            Role::Producer => program.produce().await,
            Role::Worker => program.claim().await,
            Role::Editor => program.replace(Register::Document).await,
            Role::Releaser => program.release(sites.next().unwrap_or(0)).await,
            Role::Reader => program.read().await,
            Role::Neighbour => program.churn().await,
            Role::Depositor => program.deposit().await,
            Role::Spooler => program.spool().await,
        };
        match outcome {
            Ok(()) => {}
            Err(errno) if EXCUSED.contains(&errno.get()) => history.events.lock().excused += 1,
            Err(errno) => {
                history.events.lock().errors.push((format!("{role:?} on mount {mount}"), errno))
            }
        }
        program.system.pause_ms(1 + program.rng.below(role.pause_ms_max())).await;
    }
}

async fn store(
    system: &mut impl Syscalls,
    path: &str,
    number: usize,
    syncs: bool,
) -> Result<(), Errno> {
    let file = system.create(path).await?;
    let mut written = system.write(&file, &content(number)).await;
    if syncs && written.is_ok() {
        written = system.fsync(&file).await;
    }
    written.and(system.close(file).await)
}

async fn sync_and_close<S: Syscalls>(system: &mut S, dir: S::Fd) -> Result<(), Errno> {
    let synced = system.fsync(&dir).await;
    synced.and(system.close(dir).await)
}

/// The loss of a session can take back a name that the program has just made.
fn unless_lost(outcome: Result<(), Errno>) -> Result<(), Errno> {
    outcome.map_err(|errno| if errno == Errno::ENOENT { Errno::EIO } else { errno })
}

struct Program<'a, S> {
    system: S,
    history: &'a History,
    mount: usize,
    rng: SplitMix,
    jobs_tried: usize,
}

impl<S: Syscalls> Program<'_, S> {
    async fn produce(&mut self) -> Result<(), Errno> {
        let first = self.history.events.lock().winners.len();
        let end = first + JOBS_PER_SERIES;
        let made = async {
            for job in first..end {
                store(&mut self.system, &format!("jobs/{job}"), job, job + 1 == end).await?;
            }
            Ok(())
        };

        let made = made.await;
        self.history.events.lock().winners.resize(end, Vec::new());
        made
    }

    async fn claim(&mut self) -> Result<(), Errno> {
        let end = self.history.events.lock().winners.len();
        if std::mem::replace(&mut self.jobs_tried, end) == end {
            return Ok(());
        }

        let dir = self.system.open_dir("jobs").await?;
        let mut won = Vec::new();
        let tried = async {
            for job in end - JOBS_PER_SERIES..end {
                let path = format!("jobs/{job}");
                match self.system.rename(&path, &format!("{path}.taken")).await {
                    Ok(()) => won.push(job),
                    Err(Errno::ENOENT) => {}
                    Err(errno) => return Err(errno),
                }
                self.system.pause_ms(self.rng.below(2)).await;
            }
            Ok(())
        };
        let tried = tried.await;
        sync_and_close(&mut self.system, dir).await?;

        won.into_iter().for_each(|job| self.history.events.lock().winners[job].push(self.mount));
        tried
    }

    async fn release(&mut self, site: usize) -> Result<(), Errno> {
        let replaced = self.replace(Register::Release { site }).await;
        self.system.pause_ms(BUSY_MS).await;
        self.history.events.lock().busy_site = None;
        replaced
    }

    async fn replace(&mut self, register: Register) -> Result<(), Errno> {
        let history = self.history;
        let number = {
            let mut events = history.events.lock();
            let versions = events.versions.entry(register).or_default();
            versions.push(Version { began_ns: self.system.now_ns(), ..Version::default() });
            versions.len() - 1
        };
        let record = |change: &dyn Fn(&mut Version)| {
            change(&mut history.events.lock().versions.entry(register).or_default()[number])
        };

        let system = &mut self.system;
        let dir = match register {
            Register::Document => {
                let draft = format!("docs/draft-{number}");
                store(system, &draft, number, true).await?;
                system.rename(&draft, &register.path()).await?;
                record(&|version| version.is_renamed = true);
                system.open_dir("docs").await?
            }
            Register::Release { site } => {
                let release = format!("releases/{site}-{number}");
                system.mkdir(&release).await?;
                unless_lost(store(system, &format!("{release}/version"), number, true).await)?;
                let until_ns = system.now_ns() + BUSY_MS_MAX * 1_000_000;
                history.events.lock().busy_site = Some(BusySite { site, until_ns });
                system.pause_ms(BUSY_MS).await;

                let dir = system.open_dir(&format!("site-{site}")).await?;
                if let Err(errno) = system.exchange(&release, &format!("site-{site}/current")).await
                {
                    return system.close(dir).await.and(Err(errno));
                }
                record(&|version| version.is_renamed = true);
                dir
            }
        };
        sync_and_close(system, dir).await?;

        let now_ns = system.now_ns();
        record(&|version| version.durable_ns = Some(now_ns));
        Ok(())
    }

    /// A site counts as busy for a limited time, because its releaser may hang or be killed.
    fn busy_site(&self) -> Option<usize> {
        let busy = self.history.events.lock().busy_site?;
        (self.system.now_ns() < busy.until_ns).then_some(busy.site)
    }

    async fn read(&mut self) -> Result<(), Errno> {
        if self.rng.chance(1, 200) {
            let other = self.rng.below(MOUNTS as u64);
            return unless_lost(self.system.list(&format!("own-{other}")).await.map(drop));
        }

        let release = Register::Release { site: self.rng.below(SITES as u64) as usize };
        let register = if self.rng.chance(1, 2) { Register::Document } else { release };
        self.read_register(register).await?;

        while let Some(site) = self.busy_site() {
            self.read_register(Register::Release { site }).await?;
            self.system.pause_ms(1).await;
        }
        Ok(())
    }

    async fn read_register(&mut self, register: Register) -> Result<(), Errno> {
        let began_ns = self.system.now_ns();
        let version = number_in(&self.system.read(&register.path()).await?);
        let ended_ns = self.system.now_ns();

        let reading = Reading { register, mount: self.mount, began_ns, ended_ns, version };
        self.history.events.lock().readings.push(reading);
        Ok(())
    }

    /// Keeps the busy site's directory locked in this mount's kernel.
    async fn churn(&mut self) -> Result<(), Errno> {
        while let Some(site) = self.busy_site() {
            let name = format!("site-{site}/scratch-{}", self.history.next_name());
            self.system.mkdir(&name).await?;
            unless_lost(self.system.rmdir(&name).await)?;
            self.system.pause_ms(self.rng.below(2)).await;
        }
        Ok(())
    }

    /// Opens a directory that only this mount changes, or makes it for the next step.
    async fn own_dir(&mut self, path: &str) -> Result<Option<S::Fd>, Errno> {
        match self.system.open_dir(path).await {
            Err(Errno::ENOENT) => match self.system.mkdir(path).await {
                Ok(()) | Err(Errno::EEXIST) => Ok(None),
                Err(errno) => Err(errno),
            },
            opened => opened.map(Some),
        }
    }

    /// One fsync confirms all renames since the directory was opened.
    async fn spool(&mut self) -> Result<(), Errno> {
        let dir = format!("spool-{}", self.mount);
        let Some(opened) = self.own_dir(&dir).await? else { return Ok(()) };

        let (history, mount) = (self.history, self.mount);
        let outages = history.events.lock().outages;
        let mut renamed = Vec::new();
        let spooled = async {
            while history.events.lock().outages == outages && !history.is_over() {
                let number = history.next_name();
                let (draft, path) = (format!("{dir}/{number}.new"), format!("{dir}/{number}"));
                store(&mut self.system, &draft, number, false).await?;

                let outcome = self.system.rename(&draft, &path).await;
                let former_path = Some(draft);
                let is_durable = outcome.is_ok();
                renamed.push(Deposit { number, mount, path, former_path, is_durable });
                outcome?;
                self.system.pause_ms(self.rng.below(Role::Spooler.pause_ms_max())).await;
            }
            Ok(())
        };
        let spooled = unless_lost(spooled.await);

        // An fsync is hardest to answer when the mount has a new session already.
        self.system.pause_ms(RECOVERY_MS).await;
        let synced = sync_and_close(&mut self.system, opened).await;
        renamed.iter_mut().for_each(|deposit| deposit.is_durable &= synced.is_ok());
        history.events.lock().deposits.extend(renamed);
        spooled.and(synced)
    }

    /// Stores a file in one of three ways: as tar does, with an fsync of the directory only, or with
    /// both fsyncs. The last way opens the directory late.
    async fn deposit(&mut self) -> Result<(), Errno> {
        let (dir, number) = (format!("own-{}", self.mount), self.history.next_name());
        let (draft, path) = (format!("{dir}/{number}.new"), format!("{dir}/{number}"));
        let way = self.rng.below(4);
        let Some(opened) = self.own_dir(&dir).await? else { return Ok(()) };

        let (history, mount, system) = (self.history, self.mount, &mut self.system);
        let record = |path: &str, former_path: Option<&str>, is_durable| {
            let (path, former_path) = (path.to_owned(), former_path.map(str::to_owned));
            let deposit = Deposit { number, mount, path, former_path, is_durable };
            history.events.lock().deposits.push(deposit);
        };
        let stored = async {
            store(system, &draft, number, way == 0).await?;
            if way > 1 {
                record(&draft, None, false);
                return Ok(());
            }

            let confirmed = async {
                system.rename(&draft, &path).await?;
                if way == 0 {
                    let late = system.open_dir(&dir).await?;
                    return sync_and_close(system, late).await;
                }
                system.fsync(&opened).await
            };
            let confirmed = confirmed.await;
            record(&path, Some(&draft), confirmed.is_ok());
            confirmed
        };
        let stored = unless_lost(stored.await);
        stored.and(self.system.close(opened).await)
    }
}
