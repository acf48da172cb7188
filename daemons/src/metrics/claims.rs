//! The metrics of the mounts on a node of Kubernetes.

use super::{Metric, metrics, mount, one, render_each};

/// The labels that each series gets.
const LABELS: [&str; 2] = ["claim", "export"];

/// One mount at one moment.
pub(crate) struct Sample {
    pub claim: String,
    pub export: String,
    /// `None` if the mount does not answer.
    pub mount: Option<mount::Sample>,
}

pub(crate) const METRICS: &[Metric<Sample>] = metrics! {
    Gauge mount_answers [] "1 if the mount has answered the driver, otherwise 0." |now| one(now.mount.is_some().into());
};

/// The text with these metrics and with those of each mount.
pub(crate) fn render(all: &[Sample]) -> String {
    let labels = |it: &Sample| vec![it.claim.clone(), it.export.clone()];
    let own = Vec::from_iter(all.iter().map(|it| (labels(it), it)));
    let mounts = Vec::from_iter(all.iter().filter_map(|it| Some((labels(it), it.mount.as_ref()?))));
    render_each(METRICS, &LABELS, &own) + &render_each(mount::METRICS, &LABELS, &mounts)
}
