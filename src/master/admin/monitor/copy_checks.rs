//! The checks about the copies that `mooseng send` makes. `checks` has their list.

use super::checks::{Found, span};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{CopyStatus, SendMark, StatusReply, StoreJob};

/// `find` returns the end of a sentence that begins with the copy, and the remedy.
fn of_copies(
    status: &StatusReply,
    find: impl Fn(&CopyStatus, &SendMark) -> Option<(String, String)>,
) -> Vec<Found> {
    let found = |copy: &CopyStatus| {
        let mark = copy.mark.as_ref()?;
        let (text, remedy) = find(copy, mark)?;
        let volume = String::from_utf8_lossy(&copy.volume);
        let text = format!("the off-site backup of volume {volume} in {} {text}", mark.place);
        Some([format!("{volume} {}", mark.store), text, remedy])
    };
    status.history.iter().flat_map(|it| &it.copies).filter_map(found).collect()
}

pub(super) fn copy_old(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_copies(status, |copy, mark| {
        let age = span(copy.age_ms);
        let state = match mark.is_sent {
            true => format!("is {age} old"),
            false => format!("started {age} ago and has not finished"),
        };
        let text = format!("{state}, and its snapshot retains all data deleted since then");
        let remedy = format!(
            "run `mooseng send`, and check its timer; to abandon this backup, delete the \
             snapshot {}",
            String::from_utf8_lossy(&copy.snapshot)
        );
        (copy.age_ms > mark.age_max_ms).then_some((text, remedy))
    })
}

pub(super) fn copy_lacks_files(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_copies(status, |_, mark| {
        let text = format!("is missing data from {} files", mark.lacking_files);
        let remedy =
            "run `mooseng send` to list and retry these files; see also `mooseng file at-risk`";
        (mark.lacking_files > 0).then(|| (text, remedy.to_owned()))
    })
}

pub(super) fn copy_missing(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let found = |export: &String| {
        let text = format!(
            "export {export} is for off-site backups, but its volume has no off-site backup"
        );
        let remedy = format!(
            "run `mooseng offsite setup` or `mooseng send`; if you do not want backups, run \
             `mooseng export remove {export}`"
        );
        [export.clone(), text, remedy]
    };
    status.history.iter().flat_map(|it| &it.idle_senders).map(found).collect()
}

pub(super) fn copy_job_failed(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_copies(status, |_, mark| {
        let describe = |failure: &mooseng_core::pb::JobFailure| {
            let job = match failure.job() {
                StoreJob::Send => "backup",
                StoreJob::Verify => "verification",
                StoreJob::Prune => "pruning",
                StoreJob::Unspecified => "job",
            };
            format!("the last {job} failed ({})", failure.why)
        };
        let failures = Vec::from_iter(mark.failures.iter().map(describe));
        let remedy = "check the unit's log on that host with `journalctl -u`, fix the cause, and \
                      start the unit again";
        let text = format!("needs attention: {}", failures.join(", and "));
        (!failures.is_empty()).then(|| (text, remedy.to_owned()))
    })
}
