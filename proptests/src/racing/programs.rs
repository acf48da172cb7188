//! The racing programs. Each repeats one step, and records what the checker needs.

use super::Syscalls;
use super::history::{Deposit, History, Reading, Register, Version, content, number_in};
use crate::draw::{Draw, SplitMix};
use mooseng_core::errno::Errno;

/// The number of mounts.
pub const MOUNTS: usize = 3;
/// Only this mount may be killed.
pub const KILLED_MOUNT: usize = 2;

/// The errors of a mount that is cut off, lacks chunkservers, or was killed.
const EXCUSED: [i32; 4] = [libc::EIO, libc::ENOSPC, libc::ENOTCONN, libc::ECONNABORTED];

/// What a program does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Makes jobs.
    Producer,
    /// Claims the latest job by a rename.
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
}

impl Role {
    /// The programs of a mount.
    pub fn all_of(mount: usize) -> [Role; 7] {
        use Role::*;
        let own = [Producer, Releaser, Editor][mount];
        [own, Worker, Reader, Neighbour, Neighbour, Depositor, Depositor]
    }

    /// The longest pause between two steps, milliseconds.
    fn pause_ms_max(self) -> u64 {
        match self {
            Role::Worker => 4,
            Role::Reader | Role::Neighbour => 20,
            Role::Producer | Role::Editor | Role::Releaser | Role::Depositor => 200,
        }
    }
}

/// Makes the names that the programs expect.
pub async fn set_up(system: &mut impl Syscalls, history: &History) -> Result<(), Errno> {
    for dir in ["jobs", "docs", "current"] {
        system.mkdir(dir).await?;
    }
    for register in Register::ALL {
        store(system, register.path(), 0, true).await?;
        let first = Version { began_ns: 0, is_renamed: true, durable_ns: Some(0) };
        history.events.lock().versions[register as usize].push(first);
    }
    Ok(())
}

/// Runs a program until the history ends.
pub async fn run(system: impl Syscalls, history: &History, role: Role, mount: usize, seed: u64) {
    let mut program = Program { system, history, mount, rng: SplitMix(seed), jobs_tried: 0 };
    while !history.is_over() {
        let outcome = match role {
            Role::Producer => program.produce().await,
            Role::Worker => program.claim().await,
            Role::Editor => program.replace(Register::Document).await,
            Role::Releaser => program.replace(Register::Release).await,
            Role::Reader => program.read().await,
            Role::Neighbour => program.churn().await,
            Role::Depositor => program.deposit().await,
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
        let job = self.history.events.lock().winners.len();
        let made = store(&mut self.system, &format!("jobs/{job}"), job, true).await;
        self.history.events.lock().winners.push(Vec::new());
        made
    }

    async fn claim(&mut self) -> Result<(), Errno> {
        let jobs = self.history.events.lock().winners.len();
        if std::mem::replace(&mut self.jobs_tried, jobs) == jobs {
            return Ok(());
        }

        let job = jobs - 1;
        let dir = self.system.open_dir("jobs").await?;
        let renamed =
            self.system.rename(&format!("jobs/{job}"), &format!("jobs/{job}.taken")).await;
        let synced = sync_and_close(&mut self.system, dir).await;
        match renamed.and(synced) {
            Ok(()) => self.history.events.lock().winners[job].push(self.mount),
            Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno),
        }
        Ok(())
    }

    async fn replace(&mut self, register: Register) -> Result<(), Errno> {
        let history = self.history;
        let number = {
            let versions = &mut history.events.lock().versions[register as usize];
            versions.push(Version { began_ns: self.system.now_ns(), ..Version::default() });
            versions.len() - 1
        };
        let record = |change: &dyn Fn(&mut Version)| {
            change(&mut history.events.lock().versions[register as usize][number])
        };

        let system = &mut self.system;
        let dir = match register {
            Register::Document => {
                let draft = format!("docs/draft-{number}");
                store(system, &draft, number, true).await?;
                system.rename(&draft, register.path()).await?;
                record(&|version| version.is_renamed = true);
                system.open_dir("docs").await?
            }
            Register::Release => {
                let release = format!("release-{number}");
                system.mkdir(&release).await?;
                unless_lost(store(system, &format!("{release}/version"), number, true).await)?;
                let dir = system.open_dir(".").await?;
                if let Err(errno) = system.exchange(&release, "current").await {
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

    async fn read(&mut self) -> Result<(), Errno> {
        if self.rng.chance(1, 200) {
            let other = self.rng.below(MOUNTS as u64);
            return unless_lost(self.system.list(&format!("own-{other}")).await.map(drop));
        }

        let register = Register::ALL[self.rng.below(2) as usize];
        let began_ns = self.system.now_ns();
        let version = number_in(&self.system.read(register.path()).await?);
        let ended_ns = self.system.now_ns();
        let reading = Reading { register, mount: self.mount, began_ns, ended_ns, version };
        self.history.events.lock().readings.push(reading);
        Ok(())
    }

    async fn churn(&mut self) -> Result<(), Errno> {
        let name = format!("scratch-{}", self.history.next_name());
        self.system.mkdir(&name).await?;
        unless_lost(self.system.rmdir(&name).await)
    }

    /// Stores a file in one of three ways: as tar does, with an fsync of the directory only, or with
    /// both fsyncs. The last way opens the directory late.
    async fn deposit(&mut self) -> Result<(), Errno> {
        let (dir, number) = (format!("own-{}", self.mount), self.history.next_name());
        let (draft, path) = (format!("{dir}/{number}.new"), format!("{dir}/{number}"));
        let way = self.rng.below(4);
        let opened = match self.system.open_dir(&dir).await {
            Err(Errno::ENOENT) => {
                return self.system.mkdir(&dir).await.or_else(|errno| match errno {
                    Errno::EEXIST => Ok(()),
                    errno => Err(errno),
                });
            }
            opened => opened?,
        };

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
