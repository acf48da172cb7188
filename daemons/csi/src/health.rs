//! The figures, the condition and the metrics of a node's mounts. A mount may hang, so each question
//! has a deadline.

use super::Result;
use super::host::failed;
use super::metrics;
use super::node::Node;
use super::pb::volume_usage::Unit;
use super::pb::{NodeGetVolumeStatsResponse, VolumeCondition, VolumeUsage};
use mooseng_admin::stats_of_mount;
use mooseng_mount::metrics::Sample as MountSample;
use mooseng_staging::{Host, Record};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::{Code, Status};

/// Longer than an election, and shorter than the 10 s that Prometheus waits by default.
const ANSWERED_WITHIN: Duration = Duration::from_secs(8);

fn sample(dir: &Path) -> Result<MountSample> {
    let mut stats = stats_of_mount(dir)?;
    Ok(MountSample {
        client: serde_json::from_value(stats["client"].take()).map_err(failed(dir))?,
        open_files: stats["open_files"].as_u64().unwrap_or(0) as usize,
        requests: Vec::new(),
    })
}

fn usage(unit: Unit, total: u64, free: u64) -> VolumeUsage {
    let [total, free] = [total, free].map(|it| it.try_into().unwrap_or(i64::MAX));
    VolumeUsage { available: free, total, used: total - free, unit: unit.into() }
}

impl Node {
    /// Asks the mount at `dir` for its space, which needs the masters, and for its counters.
    async fn ask(&self, dir: PathBuf) -> Result<(Vec<VolumeUsage>, MountSample)> {
        let answer = self.alone(format!("figures of {}", dir.display()), move |_| {
            let it = rustix::fs::statvfs(&dir).map_err(failed(&dir))?;
            let bytes = usage(Unit::Bytes, it.f_blocks * it.f_frsize, it.f_bfree * it.f_frsize);
            Ok((vec![bytes, usage(Unit::Inodes, it.f_files, it.f_ffree)], sample(&dir)?))
        });
        match tokio::time::timeout(ANSWERED_WITHIN, answer).await {
            // ABORTED: an earlier question has no answer yet.
            Ok(answer) if !answer.as_ref().is_err_and(|it| it.code() == Code::Aborted) => answer,
            _ => Err(Status::unavailable("it is waiting for the masters")),
        }
    }

    /// The use and the condition of the mount at `dir`.
    pub(super) async fn figures(&self, dir: PathBuf) -> NodeGetVolumeStatsResponse {
        let (usage, problem) = match self.ask(dir).await {
            Ok((usage, now)) => {
                let lost = now.client.lost_bytes;
                let text =
                    format!("the mount lost {lost} bytes of written data: its log lists the files");
                (usage, (lost > 0).then_some(text))
            }
            Err(status) => {
                let text = format!(
                    "the mount is not responding (see `mooseng health`): {}",
                    status.message()
                );
                // The kubelet ignores an answer without any usage.
                (vec![VolumeUsage::default()], Some(text))
            }
        };
        let abnormal = problem.is_some();
        let message = problem.unwrap_or("the mount is responding".to_owned());
        let volume_condition = Some(VolumeCondition { abnormal, message });
        NodeGetVolumeStatsResponse { usage, volume_condition }
    }

    /// Without a listener the future does nothing.
    pub(super) async fn serve_metrics(self, listener: Option<TcpListener>) -> ! {
        mooseng_process::metrics::serve_text(listener, || self.metrics()).await
    }

    async fn metrics(&self) -> String {
        let mounted = self.mounts().unwrap_or_default();
        let mut records = self.records();
        records.retain(|record| mounted.iter().any(|it| it.source == record.export));
        let all = records.into_iter().map(|record| self.sample_of(record));
        metrics::render(&futures_util::future::join_all(all).await)
    }

    async fn sample_of(&self, Record { dir, export, claim, .. }: Record) -> metrics::Sample {
        metrics::Sample { claim, export, mount: self.ask(dir).await.ok().map(|(_, now)| now) }
    }
}
