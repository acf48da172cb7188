//! Keeps the credential of a process up to date.

use super::{Admission, NotAdmitted};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use mooseng_core::ids::Uuid;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, Credential, NodeRole};
use mooseng_core::trust::credential::Place;
use mooseng_core::trust::{self, Stage, Trust, vouch};
use mooseng_core::{guard, mark, seam};
use mooseng_wire::{CallError, Identity, Pool, address};
use std::sync::Arc;
use std::time::Duration;

/// How long a process that starts waits for an administrator.
const ADMINISTRATOR_DEADLINE: Duration = Duration::from_secs(3600);
/// When a process that cannot call the masters first logs why, and how often it does so again.
const WARNED_AFTER: Duration = Duration::from_secs(5);
const WARNED_EVERY: Duration = Duration::from_secs(60);

/// See [`Process::changed`].
pub type ChangedDisks = Arc<seam::Mutex<Option<(Vec<Place>, Vec<Uuid>)>>>;

/// The process that a [`Keeper`] works for.
pub struct Process {
    /// How it introduces itself.
    pub identity: Identity,
    /// Addresses of masters, besides those that its [`Trust`] and its token have.
    pub masters: Vec<String>,
    /// Which master, chunkserver or session it is, for the request Enrol.
    pub claim: Arc<dyn Fn() -> Bytes + Send + Sync>,
    /// Where it stores its credential.
    pub places: Vec<Place>,
    /// The disks of a chunkserver.
    pub disks: Vec<Uuid>,
    /// Gets the new `places` and `disks` when the disks of a running chunkserver change.
    pub changed: ChangedDisks,
    /// Bounds and times.
    pub limits: Arc<Limits>,
}

impl Process {
    /// A process without a past and without a data directory.
    pub fn new(identity: Identity, masters: Vec<String>, limits: Arc<Limits>) -> Process {
        Process {
            identity,
            masters,
            claim: Arc::new(Bytes::new),
            places: Vec::new(),
            disks: Vec::new(),
            changed: Arc::default(),
            limits,
        }
    }
}

/// Gets, renews and stores the credential of one process.
pub struct Keeper {
    /// The process. Its owner may change `claim` when it knows more.
    pub process: Process,
    pub(super) admission: Admission,
    pub(super) pool: Arc<Pool>,
    /// The serial of the credential that all places have.
    pub(super) stored: Option<u64>,
    /// The serial of the last credential that could not be stored.
    unstored: Option<u64>,
    /// A place may have a later key than the process.
    may_lack_key: bool,
    /// The code that was announced last.
    announced: String,
}

/// A [`Keeper`] that works in a task of its own until this value is dropped.
pub struct Keeping(seam::work::JoinHandle<()>);

impl Drop for Keeping {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Keeper {
    /// Loads the credential, if there is one. The error is one line with the remedy.
    pub fn load(admission: Admission, mut process: Process) -> Result<Keeper, String> {
        let role = process.identity.role.to_pb();
        if let Some(token) = admission.token.as_ref().filter(|token| token.role() != role) {
            let other = token.role().word();
            let role = role.word();
            return Err(format!(
                "this join token is for the {other} role: get one with `mooseng token {role}`"
            ));
        }
        process.places.extend(admission.credential.clone());
        let (found, stored) = newest(&process.places)?;
        let may_lack_key = found.is_some() && stored.is_none();
        let trust = match (found, &admission.credential) {
            (Some(credential), _) => {
                check_fits(&credential, &process)?;
                process.identity.cluster = credential.cluster();
                Trust::new(Stage::Member, credential)
            }
            (None, Some(place)) => {
                return Err(format!("{place}: no such credential file"));
            }
            // A daemon with a number and without a credential is from before its cluster had an
            // identity.
            (None, None) if process.identity.node != 0 => {
                Trust::new(Stage::Clear, Credential::draw(role))
            }
            (None, None) => Trust::new(Stage::Waiting, Credential::draw(role)),
        };
        // A master may advertise a wrong address for a moment, while its machine's network comes
        // up.
        process.masters = trust.credential().roster().addresses_after(process.masters);
        if admission.token.is_some() || !admission.export.is_empty() {
            trust.close();
        }
        let pool = Pool::with_trust(process.identity, process.limits.clone(), trust);
        Ok(Keeper {
            process,
            admission,
            pool,
            stored,
            unstored: None,
            may_lack_key,
            announced: String::new(),
        })
    }

    /// The pool for all calls of the process. The keeper's own calls keep a connection to each
    /// master open, so the process needs no handshake when another master begins to lead.
    pub fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    pub(super) fn trust(&self) -> &Arc<Trust> {
        self.pool.trust()
    }

    /// All addresses of masters that the process knows.
    pub fn masters(&self) -> Vec<String> {
        let mut all = self.process.masters.clone();
        let of_token = self.admission.token.iter().flat_map(|token| token.masters.clone());
        for address in self.trust().addresses().into_iter().chain(of_token) {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        all
    }

    /// Works until the process may call the masters. Gives up when they have been unreachable for
    /// `patience`, or when no administrator has admitted the process within an hour.
    pub async fn enter(&mut self, patience: Duration) -> Result<(), NotAdmitted> {
        let began = seam::now();
        let mut answered = seam::now();
        let mut backoff = self.process.limits.backoff().growing_slowly();
        while !self.trust().is_usable() {
            match self.step().await {
                _ if self.trust().is_usable() => break,
                Ok(()) => {}
                Err(NotAdmitted::Waiting(_))
                    if seam::now().since(began) < ADMINISTRATOR_DEADLINE =>
                {
                    answered = seam::now()
                }
                Err(NotAdmitted::Unreachable(_)) if seam::now().since(answered) < patience => {}
                Err(error) => return Err(error),
            }
            backoff.wait().await;
        }
        Ok(())
    }

    /// Works in the background, and logs why the masters refuse the process.
    pub fn spawn(self) -> Keeping {
        self.spawn_with(Box::new(|why| tracing::error!("the masters rejected this process: {why}")))
    }

    /// Works in the background. `refused` gets each new reason for which the masters refuse the
    /// process.
    pub fn spawn_with(self, refused: Box<dyn Fn(String) + Send>) -> Keeping {
        Keeping(seam::spawn(self.run(refused)))
    }

    async fn run(mut self, refused: impl Fn(String)) {
        let limits = self.process.limits.clone();
        let trust = self.trust().clone();
        let mut backoff = limits.backoff().growing_slowly();
        let mut last = String::new();
        let mut warning_due = seam::now() + WARNED_AFTER;
        loop {
            // Without this task the credential would expire.
            let stepped = seam::contain(self.step()).await;
            match stepped.unwrap_or_else(|panic| Err(NotAdmitted::Unreachable(panic.to_string()))) {
                Ok(()) => {
                    backoff.reset();
                    // Strangers can cause doubts, but not more than one round in this time.
                    tokio::time::sleep(limits.heartbeat).await;
                    let _ = tokio::time::timeout(limits.vouch_period, trust.doubted()).await;
                }
                Err(NotAdmitted::Refused(why)) => {
                    if std::mem::replace(&mut last, why.clone()) != why {
                        refused(why);
                    }
                    tokio::time::sleep(limits.vouch_period).await;
                }
                Err(error) => {
                    // The process's own calls only say that no majority has answered, and this
                    // error has the remedy.
                    if !trust.is_usable() && seam::now() >= warning_due {
                        tracing::warn!(
                            "this process cannot send requests to the masters yet: {error}"
                        );
                        warning_due = seam::now() + WARNED_EVERY;
                    }
                    tracing::debug!(%error, "the credential is not up to date; trying again");
                    backoff.wait().await;
                }
            }
        }
    }

    /// One attempt to get the credential or to bring it up to date.
    pub fn step(&mut self) -> seam::BoxFuture<'_, Result<(), NotAdmitted>> {
        Box::pin(self.attempt())
    }

    async fn attempt(&mut self) -> Result<(), NotAdmitted> {
        if let Some((places, disks)) = self.process.changed.lock().take() {
            self.process.places =
                places.into_iter().chain(self.admission.credential.clone()).collect();
            self.process.disks = disks;
            self.stored = None;
            self.may_lack_key = true;
        }
        if guard!(RETURNED_KEY_OVERWRITTEN, std::mem::take(&mut self.may_lack_key)) {
            self.take_latest_key().await;
        }
        self.store().await;
        let outcome = match self.trust().stage() {
            Stage::Off => Ok(()),
            Stage::Clear => self.look_for_identity().await,
            Stage::Waiting => self.enrol(None).await,
            Stage::Member => self.keep_up().await,
        };
        self.store().await;
        if let Err(NotAdmitted::Waiting(code)) = &outcome
            && self.announced != *code
        {
            (self.admission.announce)(code);
            self.announced.clone_from(code);
        }
        outcome
    }

    /// A chunkserver may have started without the only disk that has its latest key.
    async fn take_latest_key(&self) {
        let deadline = self.process.limits.chunk_write_deadline;
        let load =
            |place: Place| tokio::time::timeout(deadline, seam::blocking(move || place.load()));
        let copies = join_all(self.process.places.iter().cloned().map(load)).await;
        let latest =
            copies.into_iter().filter_map(|it| it.ok()?.ok()?).max_by_key(Credential::rank);
        let own = self.trust().credential();
        if let Some(latest) = latest.filter(|it| check_fits(it, &self.process).is_ok())
            && (own.issuer.is_empty() || latest.former_keys > own.former_keys)
        {
            mark!("key found on a disk that has returned");
            self.trust().install(latest);
        }
    }

    /// Asks over the connections that the process has whether the cluster has got an identity, and
    /// then enrols.
    async fn look_for_identity(&mut self) -> Result<(), NotAdmitted> {
        for master in self.masters() {
            match self.pool.vouch(&master, self.process.limits.connect_deadline).await {
                Ok((_, reply)) => {
                    if let Some(roster) = reply.roster {
                        return self.enrol(Some(trust::fingerprint(&roster.root))).await;
                    }
                }
                Err(error) if error.is_unproven() => {
                    self.trust().close();
                    return self.enrol(None).await;
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    async fn keep_up(&mut self) -> Result<(), NotAdmitted> {
        let survivor = self.admission.survivor.key();
        let vouched = refresh(&self.pool, &self.masters(), &self.process.limits, &survivor).await;
        let own = self.trust().credential();
        // An older token must not lead the process back to an old root, which a removed master
        // still has.
        if self.admission.token.as_ref().is_some_and(|token| token.version > own.roster().version) {
            return self
                .enrol(None)
                .await
                .map_err(|error| NotAdmitted::Unreachable(error.to_string()));
        }
        vouched?;
        if guard!(DISCARDED_DISK_KEY_KEPT, !self.has_all_copies(&own)) {
            return self.replace_key().await;
        }
        if !own.issuer.is_empty() && own.issuer != own.roster().root {
            self.trust().install(self.have_signed((*own).clone()).await?);
        }
        Ok(())
    }

    /// Whether each disk that has had a copy of this secret is still in the server.
    fn has_all_copies(&self, of: &Credential) -> bool {
        of.disks.iter().all(|disk| self.process.disks.iter().any(|own| own.0 == disk[..]))
    }

    /// The key that is to replace the present one. The masters keep only the successor that they
    /// have admitted last, and a request without an answer may reach them after a later one. So the
    /// key is stored, and all requests name the same.
    async fn successor(&mut self) -> Result<Credential, NotAdmitted> {
        let mut own = (*self.trust().credential()).clone();
        if let Some(stored) = own.successor.take()
            && guard!(RETRY_NAMES_ANOTHER_KEY, self.has_all_copies(&stored))
        {
            return Ok(*stored);
        }
        let disks = self.process.disks.iter().map(Uuid::bytes).collect();
        let new = Credential { disks, ..Credential::draw(NodeRole::Chunkserver) };
        own.successor = Some(Box::new(new.clone()));
        own.serial += 1;
        self.write(own.clone()).await.map_err(NotAdmitted::Unreachable)?;
        self.trust().install(own);
        Ok(new)
    }

    /// Takes a new key, because a disk with a copy of the old one has left the server. The masters
    /// refuse the old key when the server has registered with the new one, so the new one is stored
    /// first.
    async fn replace_key(&mut self) -> Result<(), NotAdmitted> {
        if guard!(NEW_KEY_ON_NO_DISK, self.process.places.is_empty()) {
            let why = "no disk is available to store a new identity key: add a working disk";
            return Err(NotAdmitted::Unreachable(why.to_owned()));
        }
        let new = self.successor().await?;
        let new = self.have_signed(new).await?;
        let old = self.trust().credential();
        let new = Credential { serial: old.serial + 1, former_keys: old.former_keys + 1, ..new };
        self.write(new.clone()).await.map_err(NotAdmitted::Unreachable)?;
        self.trust().install(new);
        tracing::info!("replaced this chunkserver's identity key because one of its disks is gone");
        Ok(())
    }

    /// Stores the credential if it has changed.
    async fn store(&mut self) {
        let mut own = (*self.trust().credential()).clone();
        if own.issuer.is_empty() || self.stored == Some(own.serial) {
            return;
        }
        let mut new: Vec<Bytes> = self.process.disks.iter().map(Uuid::bytes).collect();
        new.retain(|disk| !own.disks.contains(disk));
        if !new.is_empty() {
            own.successor.iter_mut().for_each(|successor| successor.disks.extend(new.clone()));
            own.disks.extend(new);
            own.serial += 1;
            self.trust().install(own.clone());
        }
        let serial = Some(own.serial);
        match self.write(own).await {
            Ok(()) => self.stored = serial,
            Err(why) if std::mem::replace(&mut self.unstored, serial) != serial => {
                tracing::warn!(
                    "{why}; changes to the masters are not being saved in the credential file"
                );
            }
            Err(_) => {}
        }
    }

    /// Writes to all places at once. A disk that hangs must not keep the process from asking the
    /// masters, so the write goes on by itself after a while.
    async fn write(&self, credential: Credential) -> Result<(), String> {
        let writes = self.process.places.iter().cloned().map(|place| {
            let credential = credential.clone();
            let store =
                move || place.store(&credential).map_err(|error| format!("{place}: {error}"));
            tokio::time::timeout(self.process.limits.chunk_write_deadline, seam::blocking(store))
        });
        let written = join_all(writes).await;
        if written.is_empty() || written.iter().any(|one| matches!(one, Ok(Ok(())))) {
            return Ok(());
        }
        let first = written.into_iter().flatten().next();
        first.unwrap_or_else(|| Err("the credential's disk is not responding".to_owned()))
    }
}

/// The newest credential in these places, and its serial if all places have it. A damaged copy is
/// an error only if there is no other.
fn newest(places: &[Place]) -> Result<(Option<Credential>, Option<u64>), String> {
    let loaded: Vec<_> = places.iter().map(Place::load).collect();
    let Some(newest) = loaded.iter().flatten().flatten().max_by_key(|one| one.rank()) else {
        return loaded.into_iter().find_map(Result::err).map_or(Ok((None, None)), Err);
    };
    let everywhere = loaded.iter().all(|one| matches!(one, Ok(Some(one)) if one == newest));
    Ok((Some(newest.clone()), everywhere.then_some(newest.serial)))
}

fn check_fits(credential: &Credential, process: &Process) -> Result<(), String> {
    let place = &process.places[0];
    let has = credential.role();
    let needs = process.identity.role.to_pb();
    if has != needs && (has, needs) != (NodeRole::Tool, NodeRole::Client) {
        return Err(format!(
            "{place}: this credential has the role {}; use one with the role {}",
            has.word(),
            needs.word()
        ));
    }
    match (credential.cluster(), process.identity.cluster) {
        (Some(its), Some(own)) if its != own => {
            Err(format!("{place} belongs to cluster {its}, not to {own}: use another credential"))
        }
        _ => Ok(()),
    }
}

/// Asks the masters at these addresses for their roster, and takes the one that invariant H2
/// allows. `survivor` is [`Admission::survivor`].
pub async fn refresh(
    pool: &Arc<Pool>,
    masters: &[String],
    limits: &Limits,
    survivor: &str,
) -> Result<(), NotAdmitted> {
    let trust = pool.trust();
    let own = trust.credential();
    let heard = trust.take_heard();
    let known = own.roster();
    let believes_any = own.role() == NodeRole::Master || !known.enforced;
    let ask =
        |master: String| async move { pool.vouch(&master, limits.connect_deadline * 2).await };
    let mut asked: FuturesUnordered<_> = masters.iter().cloned().map(ask).collect();
    let mut tried = masters.to_vec();
    let mut answers = vouch::Answers::new();
    let mut errors = Vec::new();
    while let Some(answer) = asked.next().await {
        match answer {
            Ok((key, pb::VouchReply { roster: Some(roster) })) => {
                // One master is enough to find others that have moved. Only their keys count,
                // wherever they answer.
                let is_known =
                    |master: &&pb::RosterMaster| known.has_key(&key) && known.has_key(&master.key);
                for master in roster.masters.iter().filter(is_known).take(known.masters.len()) {
                    let all = [std::slice::from_ref(&master.address), &master.others].concat();
                    for address in all.into_iter().take(address::ADDRESSES_MAX) {
                        let is_listed =
                            known.masters.iter().any(|old| old.others.contains(&address));
                        if !address.is_empty() && !is_listed && !tried.contains(&address) {
                            tried.push(address.clone());
                            asked.push(ask(address));
                        }
                    }
                }
                answers.insert(key, roster);
            }
            Ok(_) => {}
            Err(error) => errors.push(error),
        }
        if believes_any {
            vouch::by_any(known, &answers).inspect(|roster| trust.adopt(roster));
            trust.vouched(limits.ticket_period);
        } else if let Some(roster) = vouch::by_majority(known, &answers) {
            trust.adopt(roster);
            trust.vouched(limits.ticket_period);
            if roster.version >= heard {
                break;
            }
        }
    }
    // The process obeys each master of a roster that a majority has lately vouched for, and so also
    // one that goes on alone. Otherwise that master might be one that was removed meanwhile, and
    // only a person can tell.
    let vouched = trust.credential();
    if follow_restored(trust, &answers, survivor)? {
        trust.vouched(limits.ticket_period);
        return Ok(());
    }
    if let Some((key, roster)) = vouch::by_survivor(vouched.roster(), &answers) {
        let key = trust::short(key);
        if guard!(CLAIMED_EPOCH_BELIEVED, !trust.is_usable() && key != survivor) {
            return Err(NotAdmitted::Unreachable(format!(
                "the master with identity key {key} has forced quorum: if an administrator did \
                 this, run `mooseng setup --survivor {key}`, or start this program with \
                 MOOSENG_CLUSTER__SURVIVOR={key}"
            )));
        }
        trust.adopt(roster);
        trust.vouched(limits.ticket_period);
        return Ok(());
    }
    if believes_any || vouch::by_majority(known, &answers).is_some() {
        return Ok(());
    }
    if let Some(roster) = vouch::by_half(known, &answers).filter(|_| trust.is_usable()) {
        trust.adopt(roster);
        return Ok(());
    }
    Err(not_vouched(&errors, masters.len()))
}

/// Takes the roster of a restored master, which is in no earlier roster. So an administrator must
/// have named its whole key (invariant U2). Returns whether the roster was taken.
fn follow_restored(
    trust: &Trust,
    answers: &vouch::Answers,
    survivor: &str,
) -> Result<bool, NotAdmitted> {
    let own = trust.credential();
    let known = own.roster();
    let epoch = own.roster().epoch();
    let is_named = |(key, roster): &(&Bytes, &pb::Roster)| {
        trust::hex(key) == survivor && roster.has_key(key) && roster.cluster == known.cluster
    };
    let Some((key, roster)) = answers.iter().find(is_named) else { return Ok(false) };
    if roster.epoch() > epoch {
        trust.adopt(roster);
        return Ok(true);
    }
    if known.has_key(key) {
        return Ok(false);
    }
    Err(NotAdmitted::Unreachable(format!(
        "this process has already seen epoch {epoch}, so it cannot follow the restored master: \
         restore the backup again with --epoch {}",
        epoch + 1
    )))
}

fn not_vouched(errors: &[CallError], asked: usize) -> NotAdmitted {
    match errors.last() {
        Some(error) if errors.len() == asked && errors.iter().all(CallError::wrong_cluster) => {
            NotAdmitted::Refused(format!(
                "{error}; correct the master addresses or the data directories"
            ))
        }
        last => NotAdmitted::Unreachable(format!(
            "cannot reach a quorum of the masters listed in the credential ({}); start them; if \
             they have moved, specify the new address of one of them; if they were restored, set \
             `survivor`; if they were replaced, get a new join token or credential",
            last.map_or(
                "masters with other identity keys respond".to_owned(),
                CallError::to_string
            )
        )),
    }
}
