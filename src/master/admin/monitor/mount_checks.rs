//! The checks of what mounts could not store.

use super::Monitor;
use super::checks::Found;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{
    MountReport, MountStatus, Severity, StatusReply, UnsavedFate, UnsavedReport,
};

fn reports(status: &StatusReply) -> impl Iterator<Item = (&MountStatus, &MountReport)> {
    status.mounts.iter().filter_map(|mount| Some((mount, mount.report.as_ref()?)))
}

/// The subject has the host and not the session, so that a new session begins no new events.
fn about_file(host: &str, report: &MountReport, file: &UnsavedReport) -> Found {
    let UnsavedReport { number, path, cause, rescued_to, .. } = file;
    let dir = &report.dir;
    let (text, remedy) = match file.fate() {
        UnsavedFate::Rescued => (
            format!("{dir}/{path} on {host} was rescued to {dir}/{rescued_to}, because {cause}"),
            "move back the files that you want to keep, then remove the rescue directory",
        ),
        UnsavedFate::Waiting => (
            format!("{dir}/{path} on {host} exists only in the client's memory, because {cause}"),
            "keep the mount running, and make sure that it has free space and a writable \
             directory; its log shows what is failing",
        ),
        UnsavedFate::Lost => (
            format!("the last writes to {dir}/{path} on {host} were lost, because {cause}"),
            "write the file again; remounting clears this warning",
        ),
        UnsavedFate::Undone => (
            format!(
                "the last change to the name or attributes of {dir}/{path} on {host} was lost, \
                 because {cause}"
            ),
            "repeat the change; remounting clears this warning",
        ),
    };
    [format!("{host}#{number}"), text, remedy.to_owned()]
}

impl Monitor {
    /// Records an event for each unsaved file of a mount that is ending.
    pub(crate) fn mount_ends(&self, host: &str, report: &MountReport) {
        for file in &report.unsaved {
            let is_rescued = file.fate() == UnsavedFate::Rescued;
            let check = if is_rescued { "files_rescued" } else { "writes_lost" };
            let [_, text, _] = about_file(host, report, file);
            self.happened(check, Severity::Warning, &format!("a client exited: {text}"));
        }
    }
}

fn files_with(status: &StatusReply, fates: [UnsavedFate; 2]) -> Vec<Found> {
    let mut found = Vec::new();
    for (mount, report) in reports(status) {
        let files = report.unsaved.iter().filter(|file| fates.contains(&file.fate()));
        found.extend(files.map(|file| about_file(&mount.host, report, file)));
    }
    found
}

pub(super) fn writes_lost(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let bytes =
        reports(status).filter(|(_, report)| report.lost_bytes > 0).map(|(mount, report)| {
            let (id, lost) = (mount.session, report.lost_bytes);
            let text = format!("client x{id} on {} lost {lost} bytes of written data", mount.host);
            let remedy = "its log lists the affected files; remounting clears \
                          this warning"
                .to_owned();
            [format!("x{id}"), text, remedy]
        });
    bytes.chain(files_with(status, [UnsavedFate::Lost, UnsavedFate::Undone])).collect()
}

pub(super) fn files_rescued(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let unnamed = reports(status).filter_map(|(mount, report)| {
        let more = report.unsaved_count.saturating_sub(report.unsaved.len() as u64);
        let text = format!(
            "the client on {} could not write {more} more files to their original \
                     location",
            mount.host
        );
        (more > 0).then(|| [mount.host.clone(), text, "its log lists all of them".to_owned()])
    });
    let mut found = files_with(status, [UnsavedFate::Rescued, UnsavedFate::Waiting]);
    found.extend(unnamed);
    found
}
