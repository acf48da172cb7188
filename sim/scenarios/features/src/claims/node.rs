//! A node of Kubernetes below the crate `mooseng-staging`. Its mount table is a model, and its
//! mounts are real clients. The driver can be killed before each of its steps.

use super::{Claims, TOP, access};
use mooseng_admission::Admission;
use mooseng_client::{Client, ClientConfig};
use mooseng_core::pb::access_request::Kind;
use mooseng_core::pb::{self, Credential, admin_answer::Answer, admin_call::Call};
use mooseng_core::seam::Mutex;
use mooseng_core::trust::credential::Place;
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::stats;
use mooseng_staging::{Exported, Host, Mount, Record, Refusal};
use mooseng_wire::{Pool, calls};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub const KILLED: &str = "calls in which the driver was killed";

type Result<T> = std::result::Result<T, String>;

/// What a reboot takes away.
#[derive(Default)]
pub struct Memory {
    table: Vec<(Mount, Arc<Client>)>,
    records: BTreeMap<String, Record>,
    credentials: BTreeMap<String, Credential>,
    /// The driver is killed after so many more steps.
    pub steps_left: Option<u64>,
    /// How often a mount has said that not all is durable.
    pub losses: u64,
}

pub struct Node {
    claims: Arc<Claims>,
    config: ClientConfig,
    pool: Arc<Pool>,
    pub memory: Mutex<Memory>,
}

impl Node {
    pub fn new(claims: Arc<Claims>, config: ClientConfig) -> Node {
        let pool = claims.pool(claims.manager.get().expect("the manager is set up"));
        Node { claims, config, pool, memory: Mutex::default() }
    }

    /// The mount that programs get at a path.
    pub fn at(&self, dir: &Path) -> Option<(Mount, Arc<Client>)> {
        self.memory.lock().table.iter().rfind(|it| it.0.point == dir).cloned()
    }

    /// Fails in a driver that was killed, so that the rest of its call has no effect.
    fn step(&self) -> Result<()> {
        if let Some(left) = &mut self.memory.lock().steps_left {
            *left = left.checked_sub(1).ok_or("killed").inspect_err(|_| stats::count(KILLED))?;
        }
        Ok(())
    }

    /// `None` if the masters know no such thing.
    async fn ask(&self, call: Call) -> Result<Option<Answer>> {
        self.step()?;
        let call = pb::AdminCall { call: Some(call), ..Default::default() };
        let answer =
            self.claims.call::<calls::Admin>(&self.pool, &call).await.ok_or("no answer")?;
        match tonic::Code::from_i32(answer.code) {
            tonic::Code::Ok | tonic::Code::NotFound => Ok(answer.answer),
            _ => Err(answer.message),
        }
    }
}

impl Host for Node {
    type Error = String;

    fn refuse(why: Refusal) -> String {
        format!("{why:?}")
    }

    fn point(&self, path: &str) -> PathBuf {
        path.into()
    }

    fn mounts(&self) -> Result<Vec<Mount>> {
        self.step()?;
        Ok(self.memory.lock().table.iter().map(|it| it.0.clone()).collect())
    }

    fn records(&self) -> Vec<Record> {
        self.memory.lock().records.values().cloned().collect()
    }

    fn is_dead(&self, _: &Path) -> bool {
        false
    }

    fn make_dir(&self, _: &Path) -> Result<()> {
        self.step()
    }

    fn bind(&self, staged: &Path, dir: &Path, is_read_only: bool) -> Result<()> {
        self.step()?;
        let (mount, client) = self.at(staged).expect("the volume is staged");
        self.memory.lock().table.push((Mount { point: dir.into(), is_read_only, ..mount }, client));
        Ok(())
    }

    fn cache_dir(&self, export: &str) -> PathBuf {
        export.into()
    }

    fn detach(&self, dir: &Path) -> Result<()> {
        self.step()?;
        let table = &mut self.memory.lock().table;
        table.remove(table.iter().rposition(|it| it.0.point == dir).expect("a mount"));
        Ok(())
    }

    fn forget(&self, export: &str) {
        if self.step().is_ok() {
            let mut memory = self.memory.lock();
            memory.records.remove(export);
            memory.credentials.remove(export);
        }
    }

    async fn start(&self, record: &Record) -> Result<()> {
        self.step()?;
        self.memory.lock().records.insert(record.export.clone(), record.clone());
        self.step()?;
        let place = Place::on(&SimDisk::new("run", 1 << 20, 0).handle(0));
        place
            .store(&self.memory.lock().credentials[&record.export])
            .expect("a disk without faults");
        let admission = Admission { credential: Some(place), ..Admission::default() };
        let client = Client::connect_with(self.config.clone(), Some(admission)).await;
        let client = client.map_err(|error| error.to_string())?;
        let mount = Mount {
            point: record.dir.clone(),
            device: client.session_nonce().to_string(),
            is_mooseng: true,
            source: record.export.clone(),
            is_read_only: record.options.iter().any(|it| it == "ro"),
        };
        self.memory.lock().table.push((mount, client));
        Ok(())
    }

    async fn make_durable(&self, dir: &Path) -> Result<()> {
        self.step()?;
        let synced = self.at(dir).expect("a mount").1.sync_all().await;
        self.memory.lock().losses += u64::from(synced.is_err());
        synced.map_err(|missing| missing.to_string())
    }

    async fn end(&self, staged: &Mount) -> Result<()> {
        self.make_durable(&staged.point).await?;
        let (_, client) = self.at(&staged.point).expect("a mount");
        self.detach(&staged.point)?;
        // The real process only logs this error.
        _ = client.end().await;
        Ok(())
    }

    async fn volume(&self, id: &str) -> Result<pb::VolumeInfo> {
        let request =
            pb::VolumeRequest { path: format!("{TOP}/{id}").into(), ..Default::default() };
        match self.ask(Call::Volume(request)).await? {
            Some(Answer::Volumes(mut reply)) => Ok(reply.volumes.remove(0)),
            other => panic!("the masters describe a volume by {other:?}"),
        }
    }

    async fn create_export(&self, id: &str, name: &str) -> Result<Exported> {
        let new = Credential::draw(pb::NodeRole::Client);
        let request = pb::CreateExportRequest {
            export: Some(pb::ExportRow { name: name.to_owned(), ..Default::default() }),
            path: format!("{TOP}/{id}").into(),
            base: 0,
            public_key: new.public_key(),
        };
        let Some(Answer::Access(made)) = self.ask(access(Kind::CreateExport(request))).await?
        else {
            return Err("the export has gone meanwhile".to_owned());
        };
        self.step()?;
        let signed = new.signed(made.certificate, made.roster.unwrap_or_default());
        self.memory.lock().credentials.insert(name.to_owned(), signed);
        Ok(Exported::default())
    }

    async fn remove_export(&self, name: &str) -> Result<()> {
        let request = pb::RemoveExportRequest { name: name.to_owned(), now: false };
        self.ask(access(Kind::RemoveExport(request))).await.map(drop)
    }
}
