//! The metrics of the mounts on a node of Kubernetes.

use mooseng_process::metric_list;
use mooseng_process::metrics::{Metric, one, render_each};

/// The labels that each series gets.
const LABELS: [&str; 2] = ["claim", "export"];

/// One mount at one moment.
pub struct Sample {
    pub claim: String,
    pub export: String,
    /// `None` if the mount does not answer.
    pub mount: Option<mooseng_mount::metrics::Sample>,
}

/// The metrics that the driver adds to those of each mount.
pub const METRICS: &[Metric<Sample>] = metric_list! {
    Gauge mount_answers [] "1 if the mount responded to the CSI driver, otherwise 0." |now| one(now.mount.is_some().into());
};

/// The text with these metrics and with those of each mount.
pub(crate) fn render(all: &[Sample]) -> String {
    let labels = |it: &Sample| vec![it.claim.clone(), it.export.clone()];
    let own = Vec::from_iter(all.iter().map(|it| (labels(it), it)));
    let mounts = Vec::from_iter(all.iter().filter_map(|it| Some((labels(it), it.mount.as_ref()?))));
    render_each(METRICS, &LABELS, &own)
        + &render_each(mooseng_mount::metrics::METRICS, &LABELS, &mounts)
}
